// Package options has what the client's commands know about the options of a node. They may not import package
// config, which declares the options, because it links the node.
package options

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"pytasks/cluster/secret"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/textfile"
	"pytasks/taskpacks/typo"
)

//go:generate go test ../../config -run TestOptionTypes -update

// FormerNames has the names that options had in earlier releases. They work wherever the current names do.
var FormerNames = map[string]string{"cpus": "slots", "data-dirs": "data-pool", "fleets": "pools"}

// CurrentName returns the name of an option that may have had another name in an earlier release.
func CurrentName(_ *pflag.FlagSet, name string) pflag.NormalizedName {
	for current, former := range FormerNames {
		if name == former {
			name = current
		}
	}
	return pflag.NormalizedName(name)
}

// StoredName returns the name that we write into files and send to other machines. It is that of 0.4.0, whose
// programs may read it during an upgrade or after a rollback.
func StoredName(name string) string {
	if name == "cpus" || FormerNames[name] == "" {
		return name
	}
	return FormerNames[name]
}

// SetTwice returns the error for an option that one place sets twice.
func SetTwice(name string) error {
	if former := FormerNames[name]; former != "" {
		return fmt.Errorf("%q is set twice (%q is its older name); keep one of the two", name, former)
	}
	return fmt.Errorf("%q is set twice; keep one of the two", name)
}

// DefaultDataDir returns /var/lib/pytasks for root, and $XDG_DATA_HOME/pytasks or
// ~/.local/share/pytasks for other users. Without a home directory it returns "".
func DefaultDataDir(uid int, getenv func(string) string) string {
	if uid == 0 {
		return "/var/lib/pytasks"
	}
	if dir := getenv("XDG_DATA_HOME"); filepath.IsAbs(dir) {
		return filepath.Join(dir, "pytasks")
	}
	if home := getenv("HOME"); home != "" {
		return filepath.Join(home, ".local", "share", "pytasks")
	}
	return ""
}

// SecretFiles returns the reader for secrets and certificates, which takes them as any editor saves them.
func SecretFiles() secret.Files { return secret.Files{Decode: textfile.DecodeASCII} }

// Parse sets a bool, an int, a size (int64) or a duration from text. Its errors continue a message that starts with
// the text.
func Parse(pointer any, text string) (err error) {
	switch p := pointer.(type) {
	case *bool:
		*p, err = forms.Bool(text)
	case *int:
		if *p, err = strconv.Atoi(strings.ReplaceAll(strings.TrimSpace(text), "_", "")); err != nil {
			return errors.New("is not a whole number")
		}
	case *int64:
		*p, err = forms.Size(text)
	case *time.Duration:
		*p, err = forms.Duration(text)
	}
	return err
}

// DurationVar adds a flag for a duration, such as 90s or a number of seconds.
func DurationVar(flags *pflag.FlagSet, d *time.Duration, name, usage string) {
	if f := flags.VarPF((*duration)(d), name, "", usage); *d == 0 {
		f.DefValue = "" // otherwise, the help shows 0s
	}
}

type duration time.Duration

func (d *duration) Set(text string) error { return Parse((*time.Duration)(d), text) }
func (d *duration) String() string        { return forms.FormatDuration(time.Duration(*d)) }
func (d *duration) Type() string          { return "duration" }

const (
	maxOptions = 256 << 10 // bytes in one command
	minMemory  = 64 << 20  // bytes; a smaller number lacks its unit
)

// IsReserved reports whether `up` sets an option itself, or whether the option contradicts those.
func IsReserved(name string) bool {
	return slices.Contains([]string{
		"name", "data-dir", "data-dirs", "secret-file", "require-tls", "http", "gossip", "cluster", "join", "bootstrap-expect",
	}, name)
}

// ParseSet reads the values of `up --set`, by StoredName. A list has the values of all pairs with its name. It checks
// the form of each value, and leaves the rest to the machines.
func ParseSet(pairs []string) (map[string][]string, error) {
	if len(strings.Join(pairs, "")) > maxOptions {
		return nil, fmt.Errorf("the options may have at most %s", forms.RoundSize(maxOptions))
	}
	set, types := map[string][]string{}, types()
	for _, pair := range pairs {
		typed, value, ok := strings.Cut(pair, "=")
		name := string(CurrentName(nil, strings.ReplaceAll(strings.TrimLeft(typed, "-"), "_", "-")))
		switch stored := StoredName(name); {
		case types[name] == "":
			return nil, fmt.Errorf("--set: a node has no option %q%s", typed, typo.Hint(typed, slices.Sorted(maps.Keys(types))))
		case IsReserved(name) || name == "temporary":
			return nil, fmt.Errorf("--set: `pytasks up` chooses %q itself; see --ports and --dir", name)
		case !ok:
			return nil, fmt.Errorf("--set %s needs a value: write %[1]s=VALUE, or %[1]s= to remove it", name)
		case value == "":
			set[stored] = nil
			continue
		case set[stored] != nil && types[name] != "strings":
			return nil, SetTwice(name)
		}
		var size int64
		parsed := map[string]any{"bool": new(bool), "int": new(int), "size": &size, "duration": new(time.Duration)}
		if err := Parse(parsed[types[name]], value); err != nil {
			return nil, fmt.Errorf("%s: %q %w", name, value, err)
		}
		if name == "memory" && size < minMemory {
			return nil, fmt.Errorf("memory: %q is less than %s; add a unit, as in 16GiB", value, forms.RoundSize(minMemory))
		}
		set[StoredName(name)] = append(set[StoredName(name)], value)
	}
	return set, nil
}
