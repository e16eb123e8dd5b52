package console

import (
	"regexp"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/taskpacks/forms"
)

// rewritten is a flag that converts its text first.
type rewritten struct {
	pflag.Value
	rewrite func(text string) (string, error)
}

func (v rewritten) Set(text string) (err error) {
	if text != "" { // scripts pass --since "$SINCE" to mean the default
		if text, err = v.rewrite(text); err != nil {
			return err
		}
	}
	return v.Value.Set(text)
}

// rewrittenBool is a rewritten flag that needs no value.
type rewrittenBool struct{ rewritten }

func (rewrittenBool) IsBoolFlag() bool { return true }

// RewriteFlag makes a flag check and convert its text first.
func RewriteFlag(f *pflag.Flag, rewrite func(string) (string, error)) {
	f.Value = rewritten{f.Value, rewrite}
}

// FormVar adds a flag whose text is checked and converted by rewrite.
func FormVar(flags *pflag.FlagSet, text *string, name, usage string, rewrite func(string) (string, error)) {
	flags.StringVar(text, name, "", usage)
	RewriteFlag(flags.Lookup(name), rewrite)
}

// MomentVar adds a flag that takes a time or a duration.
func MomentVar(flags *pflag.FlagSet, text *string, name, usage string) {
	FormVar(flags, text, name, usage, func(text string) (string, error) { return forms.PortableMoment(text, time.Local) })
}

// UseForms replaces two rules of pflag in a command and those below it: --wait=no works, and
// --limit 010 is ten, not eight.
func UseForms(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		switch f.Value.Type() {
		case "bool":
			f.Value = rewrittenBool{rewritten{f.Value, PortableBool}}
		case "int", "uint64":
			RewriteFlag(f, func(text string) (string, error) { return leadingZeros.ReplaceAllString(text, "$1"), nil })
		}
	})
	for _, child := range cmd.Commands() {
		UseForms(child)
	}
}

var leadingZeros = regexp.MustCompile(`^0+([0-9])`)

// PortableBool converts a text such as yes to true or false.
func PortableBool(text string) (string, error) {
	on, err := forms.Bool(text)
	return strconv.FormatBool(on), err
}

func portableCPU(text string) (string, error) {
	n, err := forms.CPU(text)
	return strconv.FormatFloat(n, 'f', -1, 64), err
}
