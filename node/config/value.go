package config

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
)

// setting is a pflag.Value that sets a field of Config. Its errors continue a message that starts
// with the value: "x" is not a whole number.
type setting struct {
	ptr     any
	changed bool // the first value replaces the default of a list; more values are added
}

func (v *setting) Set(text string) error {
	var err error
	switch p := v.ptr.(type) {
	case *string:
		*p = text
	case *bool:
		if *p, err = forms.Bool(text); err != nil {
			return err
		}
	case *int:
		if *p, err = strconv.Atoi(strings.ReplaceAll(strings.TrimSpace(text), "_", "")); err != nil {
			return errors.New("is not a whole number")
		}
	case *int64:
		if *p, err = forms.Size(text); err != nil {
			return err
		}
	case *time.Duration:
		if *p, err = forms.Duration(text); err != nil {
			return err
		}
	case *[]string:
		if !v.changed {
			*p = nil
		}
		for item := range strings.SplitSeq(text, ",") {
			if item = strings.TrimSpace(item); item != "" {
				*p = append(*p, item)
			}
		}
	case *Variables: // Validate checks them, because the caller would add the value to an error from here
		p.add(text)
	}
	v.changed = true
	return nil
}

func (v *setting) String() string {
	switch p := v.ptr.(type) {
	case *string:
		return *p
	case *bool:
		return strconv.FormatBool(*p)
	case *int:
		return strconv.Itoa(*p)
	case *int64:
		return formatSize(*p)
	case *time.Duration:
		return ShortDuration(*p)
	case *[]string:
		return strings.Join(*p, ",")
	case *Variables:
		return p.String()
	}
	return ""
}

// Type returns the placeholder for the value in the help text. The names are those of pflag.
func (v *setting) Type() string {
	switch v.ptr.(type) {
	case *bool:
		return "bool" // pflag does not show this one
	case *int:
		return "int"
	case *int64:
		return "size"
	case *time.Duration:
		return "duration"
	case *[]string, *Variables:
		return "strings"
	}
	return "string"
}

func formatSize(n int64) string {
	for _, u := range taskpacks.SizeUnits()[:4] {
		if n != 0 && n%u.Bytes == 0 {
			return strconv.FormatInt(n/u.Bytes, 10) + u.Name
		}
	}
	return strconv.FormatInt(n, 10)
}

// ShortDuration formats a duration without the zeros of time.Duration.String: 24h, 1m30s.
func ShortDuration(d time.Duration) string { return forms.FormatDuration(d) }

// RoundSize formats a number of bytes with at least two digits: 12 MiB, 9216 KiB.
func RoundSize(n int64) string {
	for _, u := range taskpacks.SizeUnits() {
		if n >= 10*u.Bytes && u.Bytes&(u.Bytes-1) == 0 {
			return fmt.Sprintf("%d %s", n/u.Bytes, u.Name)
		}
	}
	return fmt.Sprintf("%d B", n)
}
