package taskpacks

import (
	"encoding/json"
	"fmt"
	"regexp"

	"pytasks/taskpacks/forms"
)

// Resources are what a node must have to run a task.
type Resources struct {
	CPU    float64 `json:"cpu,omitempty"`    // number of CPUs, at least 0.001; 0 means the default, 1
	Memory Size    `json:"memory,omitempty"` // 0 means no limit of its own
	GPU    int     `json:"gpu,omitempty"`    // number of GPUs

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
