package taskpacks

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

// normalManifest returns a manifest with the options of its tasks in the forms that every release
// reads. All values stay in their lines.
func normalManifest(text []byte) []byte {
	return rawjson.Replace(text, func(key string, tasks []byte) []byte {
		if key != "tasks" {
			return tasks
		}
		return rawjson.Replace(tasks, func(_ string, task []byte) []byte { return rawjson.Replace(task, normalOption) })
	})
}

// normalOption rewrites an option of a task. It leaves an invalid value to the checks of the manifest.
func normalOption(key string, value []byte) []byte {
	raw, isText := rawjson.Text(value)
	text := string(raw)
	if !isText {
		text = string(value)
	}
	switch optionKinds[key] {
	case "duration", "moment":
		if _, notGo := time.ParseDuration(text); notGo == nil && isText {
			break
		}
		if d, err := forms.Duration(text); err == nil {
			return rawjson.Quote(forms.FormatDuration(d))
		}
	case "age":
		if age, err := forms.PortableAge(text); err == nil {
			return rawjson.Quote(age)
		}
	case "size":
		if size, err := forms.PortableSize(text); err == nil && size != text {
			return []byte(size)
		}
	case "cpu":
		if n, err := forms.CPU(text); err == nil && isText {
			return strconv.AppendFloat(nil, n, 'f', -1, 64)
		}
	case "bool":
		if on, err := forms.Bool(text); err == nil {
			return strconv.AppendBool(nil, on)
		}
	}
	return value
}

// setDuration parses an option that is a duration, unless it is empty.
func setDuration(d *time.Duration, option, text string) (err error) {
	if text == "" {
		return nil
	}
	if *d, err = forms.Duration(text); err != nil && !errors.Is(err, forms.ErrNotDuration) {
		return fmt.Errorf("%s %q %w", option, text, err)
	}
	if err != nil || *d <= 0 {
		return fmt.Errorf(`%s %q: use a duration such as "30s" or "5m", or leave it out`, option, text)
	}
	return nil
}

// setAge is setDuration for an option that can also be true, which means AnyAge, or false.
func setAge(d *time.Duration, option, text string) error {
	switch text {
	case "true":
		*d = AnyAge
	case "false":
	default:
		return setDuration(d, option, text)
	}
	return nil
}
