package taskpacks

import (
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
	switch key {
	case "timeout", "expires", "deadline":
		if _, notGo := time.ParseDuration(text); notGo == nil && isText {
			break
		}
		if d, err := forms.Duration(text); err == nil {
			return rawjson.Quote(forms.FormatDuration(d))
		}
	case "memory":
		if size, err := forms.PortableSize(text); err == nil && size != text {
			return []byte(size)
		}
	case "cpu":
		if n, err := forms.CPU(text); err == nil && isText {
			return strconv.AppendFloat(nil, n, 'f', -1, 64)
		}
	case "protected":
		if on, err := forms.Bool(text); err == nil {
			return strconv.AppendBool(nil, on)
		}
	}
	return value
}
