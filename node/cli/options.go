package cli

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

// taskOptions are the flags of commands that submit a task. They come from wire.TaskOptions.
type taskOptions struct {
	options []optionFlag
	noCache bool
}

// optionFlag is the flag of one option.
type optionFlag struct {
	*wire.Option
	flag  *pflag.Flag
	value any // points to the variable of the flag
}

// flags adds a flag for each option that exists in a place.
func (o *taskOptions) flags(cmd *cobra.Command, place wire.Place) {
	for _, option := range wire.OptionsIn(wire.InFlag) {
		if option.In&place != 0 {
			value := addOptionFlag(cmd.Flags(), option)
			o.options = append(o.options, optionFlag{option, cmd.Flags().Lookup(option.Flag()), value})
		}
	}
	cmd.Flags().BoolVar(&o.noCache, "no-cache", false, "run the task even if there is a result of an equal call")
}

// addOptionFlag adds the flag of an option, and returns a pointer to its variable.
func addOptionFlag(flags *pflag.FlagSet, o *wire.Option) any {
	name, text := o.Flag(), new(string)
	number, _ := strconv.ParseFloat(o.Default, 64) // only for the help text
	switch o.Kind {
	case wire.KindInt:
		return flags.Int(name, int(number), o.Usage)
	case wire.KindBool:
		return flags.Bool(name, false, o.Usage)
	case wire.KindCPU:
		cpus := flags.Float64(name, number, o.Usage)
		rewriteFlag(flags.Lookup(name), portableCPU)
		return cpus
	case wire.KindList:
		return flags.StringArray(name, nil, o.Usage)
	case wire.KindFailures, wire.KindLabels:
		return flags.StringSlice(name, nil, o.Usage)
	case wire.KindDuration:
		d := new(time.Duration)
		config.DurationVar(flags, d, name, o.Usage)
		return d
	case wire.KindTime:
		formVar(flags, text, name, o.Usage, func(text string) (string, error) { return forms.PortableTime(text, time.Local) })
	case wire.KindMoment:
		momentVar(flags, text, name, o.Usage)
	case wire.KindAge:
		formVar(flags, text, name, o.Usage, forms.PortableAge)
	case wire.KindSize:
		formVar(flags, text, name, o.Usage, forms.PortableSize)
	default:
		flags.StringVar(text, name, "", o.Usage)
	}
	return text
}

// submission returns a task with the options that the user has set. It has no args yet.
func (o *taskOptions) submission(taskType string) (*client.Submission, error) {
	task := &client.Submission{Type: taskType}
	for _, f := range o.options {
		if !f.flag.Changed || f.flag.Value.String() == "" {
			continue
		}
		if err := f.set(task); err != nil {
			return nil, err
		}
	}
	if o.noCache {
		task.Cache = "false"
	}
	return task, nil
}

// set sets the field of a task that has the JSON name of the option.
func (f *optionFlag) set(task *client.Submission) (err error) {
	value := f.value
	switch f.Kind {
	case wire.KindDuration:
		value = value.(*time.Duration).String()
	case wire.KindLimit:
		value = portableLimit(*value.(*string))
	case wire.KindLabels:
		if value, err = readLabels(f.flag.Name, *value.(*[]string)); err != nil {
			return err
		}
	}
	body := map[string]any{f.Name: value}
	if parent, part, isPart := strings.Cut(f.Path, "."); isPart {
		body = map[string]any{parent: map[string]any{part: value}}
	}
	text, err := json.Marshal(body)
	if err == nil {
		err = json.Unmarshal(text, task)
	}
	if err != nil {
		return fmt.Errorf("--%s: %w", f.flag.Name, err)
	}
	return nil
}

// portableLimit converts KEY=3,10/m to JSON that nodes of every release read.
func portableLimit(text string) json.RawMessage {
	return rawjson.Replace(httpapi.LimitObject(text), func(key string, value []byte) []byte {
		if rate, _ := rawjson.Text(value); key == "rate" {
			return rawjson.Quote(httpapi.PortableRate(string(rate)))
		}
		return value
	})
}

// readLabels parses the labels of a flag such as --where.
func readLabels(flag string, texts []string) (map[string]string, error) {
	labels := map[string]string{}
	for _, text := range texts {
		key, value, ok := strings.Cut(text, "=")
		if !ok || !fsm.ValidLabel(key) || !fsm.ValidLabel(value) {
			return nil, usagef("--%s %s is not a label; write KEY=VALUE, such as zone=eu", flag, text)
		}
		labels[key] = value
	}
	return labels, nil
}
