package taskpacks

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"time"

	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

// Resources are what a node must have to run a task.
type Resources struct {
	CPU    float64 `json:"cpu,omitempty"`    // number of CPUs, at least 0.001; 0 means the default, 1
	Memory Size    `json:"memory,omitempty"` // 0 means no limit of its own
	GPU    int     `json:"gpu,omitempty"`    // number of GPUs

	// GPUShare is a part of one GPU, from 0.001 and below 1. Unless it is 0, it counts instead of GPU. It needs
	// cluster level 5. A manifest has it as "gpu": 0.25.
	GPUShare float64 `json:"gpu_share,omitempty"`

	// Where has the labels that the node must have. Keys and values have the form that labels of nodes
	// have: see fsm.ValidLabel.
	Where map[string]string `json:"where,omitempty"`
}

// Limits of Resources.
const (
	minCPU   = 0.001
	maxCPU   = 1e6
	maxGPU   = 1000
	maxWhere = 8
)

var label = regexp.MustCompile(`^[A-Za-z0-9._/-]{1,63}$`)

// Validate describes the first invalid field to the author of the task.
func (r *Resources) Validate() error {
	switch {
	case r.CPU != 0 && !(r.CPU >= minCPU && r.CPU <= maxCPU):
		return fmt.Errorf("cpu %v: use a number of CPUs, such as 2 or 0.5", r.CPU)
	case r.Memory < 0:
		return fmt.Errorf("memory %d: use a size such as \"4GB\", or leave it out", r.Memory)
	case r.GPU < 0 || r.GPU > maxGPU:
		return fmt.Errorf("gpu %d: use a number of GPUs from 0 to %d", r.GPU, maxGPU)
	case r.GPUShare != 0 && !(r.GPUShare >= 0.001 && r.GPUShare < 1):
		return fmt.Errorf("gpu %v: use %s", r.GPUShare, forms.GPUForms)
	case len(r.Where) > maxWhere:
		return fmt.Errorf("where has %d labels: use at most %d", len(r.Where), maxWhere)
	}
	for key, value := range r.Where {
		if !label.MatchString(key) || !label.MatchString(value) {
			return fmt.Errorf("where: the label %.80q=%.80q is invalid: use 1 to 63 characters of A-Z a-z 0-9 . _ / -", key, value)
		}
	}
	return nil
}

// Size is a number of bytes. As JSON it is written as a number, and can also be read from a text such
// as "4GB".
type Size int64

// UnmarshalJSON reads a number or a text.
func (s *Size) UnmarshalJSON(value []byte) error {
	var text string
	if value[0] != '"' {
		return json.Unmarshal(value, (*int64)(s))
	}
	if err := json.Unmarshal(value, &text); err != nil {
		return err
	}
	n, err := ParseSize(text)
	if err != nil {
		return fmt.Errorf("memory: %q %w", text, err)
	}
	*s = Size(n)
	return nil
}

// SizeUnit is a unit such as MiB.
type SizeUnit struct {
	Name  string
	Bytes int64
}

// SizeUnits returns the binary units, the largest first, then the decimal ones and the byte.
func SizeUnits() []SizeUnit {
	return []SizeUnit{
		{"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10},
		{"TB", 1e12}, {"GB", 1e9}, {"MB", 1e6}, {"kB", 1e3}, {"B", 1},
	}
}

// ParseSize parses a size such as 1048576, 512MiB or 1.5GB, and returns the bytes. It is forms.Size. The
// error continues a message that starts with the text.
func ParseSize(text string) (int64, error) { return forms.Size(text) }

// MinMaskedSecret is the length in bytes from which a secret is hidden in the log and the errors of
// a task. Other text contains shorter ones by chance.
const MinMaskedSecret = 6

// maxSecrets limits the secrets of a task. The system limits how much a process can get.
const maxSecrets = 32

// reservedEnv matches the environment variables with which the system and pytasks run a process.
// Another value could break the process.
var reservedEnv = regexp.MustCompile(
	`^(PATH|HOME|TMPDIR|TMP|TEMP|PWD|SHELL|IFS|ENV|BASH_ENV|VIRTUAL_ENV|(LD_|DYLD_|PYTHON|PYTASKS_).*)$`)

// CheckEnvName returns an error unless name is valid for an environment variable of tasks.
func CheckEnvName(name string) error {
	if reservedEnv.MatchString(name) {
		return fmt.Errorf("the environment variable %s is reserved: use another name, such as MY_%[1]s", name)
	}
	return CheckName("environment variable", name)
}

// checkSecrets returns an error unless a task can declare these secrets.
func checkSecrets(names []string) error {
	if len(names) > maxSecrets {
		return fmt.Errorf("it has %d secrets, but the limit is %d", len(names), maxSecrets)
	}
	for i, name := range names {
		if err := CheckEnvName(name); err != nil {
			return fmt.Errorf("secrets: %w", err)
		}
		if slices.Contains(names[:i], name) {
			return fmt.Errorf("secrets: %s is listed twice", name)
		}
	}
	return nil
}

// Schedule says when a task runs by itself, as long as its pack is installed. The fields are those of POST
// /schedules. Package cron checks them.
type Schedule struct {
	Cron     string `json:"cron"`
	Timezone string `json:"timezone,omitempty"`
	Missed   string `json:"missed,omitempty"`
	Overlap  string `json:"overlap,omitempty"`
}

// UnmarshalJSON reads an object, or just the cron expression.
func (s *Schedule) UnmarshalJSON(text []byte) error {
	if json.Unmarshal(text, &s.Cron) == nil {
		return nil
	}
	type plain Schedule // without this method
	return json.Unmarshal(text, (*plain)(s))
}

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
	case "version":
		if _, err := strconv.Atoi(text); err == nil && !isText {
			return rawjson.Quote(text)
		}
	case "size":
		if size, err := forms.PortableSize(text); err == nil && size != text {
			return []byte(size)
		}
	case "cpu":
		if n, err := forms.CPU(text); err == nil && isText {
			return strconv.AppendFloat(nil, n, 'f', -1, 64)
		}
	case "gpu": // Resources.GPU is an integer
		if n, err := strconv.ParseFloat(string(value), 64); err == nil && n != math.Trunc(n) {
			return append([]byte(`1,"gpu_share":`), value...)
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
