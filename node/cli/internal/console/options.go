package console

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/internal/options"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

// TaskOptions are the flags of commands that submit a task. They come from wire.OptionTable.
type TaskOptions struct {
	options []optionFlag
	noCache bool
}

// optionFlag is the flag of one option.
type optionFlag struct {
	*wire.Option
	flag  *pflag.Flag
	value any // points to the variable of the flag
}

// AddFlags adds a flag for each option that exists in a place. without has positions in wire.OptionTable.
func (o *TaskOptions) AddFlags(flags *pflag.FlagSet, place wire.Place, without ...int) {
	for _, option := range wire.OptionsIn(wire.InFlag) {
		isLeftOut := slices.ContainsFunc(without, func(i int) bool { return wire.OptionTable[i].Name == option.Name })
		if option.In&place != 0 && !isLeftOut {
			value := addOptionFlag(flags, option)
			o.options = append(o.options, optionFlag{option, flags.Lookup(option.Flag()), value})
		}
	}
}

// AddAll adds the flags of all options that exist in a place, and --no-cache.
func (o *TaskOptions) AddAll(cmd *cobra.Command, place wire.Place) {
	o.AddFlags(cmd.Flags(), place)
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
		RewriteFlag(flags.Lookup(name), portableCPU)
		return cpus
	case wire.KindGPU:
		return flags.Float64(name, number, o.Usage)
	case wire.KindList:
		return flags.StringArray(name, nil, o.Usage)
	case wire.KindFailures, wire.KindLabels:
		return flags.StringSlice(name, nil, o.Usage)
	case wire.KindDuration:
		d := new(time.Duration)
		options.DurationVar(flags, d, name, o.Usage)
		return d
	case wire.KindTime:
		FormVar(flags, text, name, o.Usage, func(text string) (string, error) { return forms.PortableTime(text, time.Local) })
	case wire.KindMoment:
		MomentVar(flags, text, name, o.Usage)
	case wire.KindAge:
		FormVar(flags, text, name, o.Usage, forms.PortableAge)
	case wire.KindSize:
		FormVar(flags, text, name, o.Usage, forms.PortableSize)
	default:
		flags.StringVar(text, name, "", o.Usage)
	}
	return text
}

// Submission returns a task with the options that the user has set. It has no args yet.
func (o *TaskOptions) Submission(taskType string) (*client.Submission, error) {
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
	case wire.KindGPU:
		if _, share, ok := forms.GPUs(*value.(*float64)); !ok {
			return Usagef("--%s %s: use %s", f.flag.Name, f.flag.Value, forms.GPUForms)
		} else if share > 0 {
			task.GPUShare = *value.(*float64)
			return nil
		}
	case wire.KindLimit:
		value = portableLimit(*value.(*string))
	case wire.KindLabels:
		if value, err = ReadLabels(f.flag.Name, *value.(*[]string)); err != nil {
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
	return rawjson.Replace(wire.LimitObject(text), func(key string, value []byte) []byte {
		if rate, _ := rawjson.Text(value); key == "rate" {
			return rawjson.Quote(forms.PortableRate(string(rate)))
		}
		return value
	})
}

// ReadLabels parses the labels of a flag such as --where.
func ReadLabels(flag string, texts []string) (map[string]string, error) {
	labels := map[string]string{}
	for _, text := range texts {
		key, value, ok := strings.Cut(text, "=")
		if !ok || !forms.ValidLabel(key) || !forms.ValidLabel(value) {
			return nil, Usagef("--%s %s is not a label; write KEY=VALUE, such as zone=eu", flag, text)
		}
		labels[key] = value
	}
	return labels, nil
}
