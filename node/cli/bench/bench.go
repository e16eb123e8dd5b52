package bench

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"
)

const (
	// DefaultType is a task that adds two numbers, so that the results can be checked.
	DefaultType = "test.main.add"
	// maxBatch is the largest number of tasks that a node accepts in one request.
	maxBatch = 10_000
	// sampleSize is how many tasks the option Verify "sample" checks, and how many different ones
	// Get reads.
	sampleSize = 1000
)

// Options are the flags of `pytasks bench`.
type Options struct {
	Addrs       []string          // base URLs; the connections are spread over them
	Tokens      map[string]string // by base URL; "" if the node needs none
	TLS         *tls.Config
	Proxy       func(*http.Request) (*url.URL, error) // as in http.Transport; nil means none
	Tasks       int                                   // how many tasks to submit, or to read with Get
	Connections int
	Batch       int    // tasks per request
	Wait        bool   // each request waits for the result of its task
	Get         bool   // read finished tasks instead of submitting new ones
	Type        string // task type
	Args        string // JSON object; empty means two numbers for DefaultType, and {} for other types
	Verify      string // which tasks to check afterwards: all, sample or none
}

// Validate returns an error if an option is invalid. The error names the flag.
func (o *Options) Validate() error {
	switch {
	case o.Tasks < 1:
		return fmt.Errorf("--tasks %d: must be at least 1", o.Tasks)
	case o.Connections < 1 || o.Connections > 10_000:
		return fmt.Errorf("--connections %d: must be 1 to 10000", o.Connections)
	case o.Batch < 1 || o.Batch > maxBatch:
		return fmt.Errorf("--batch %d: must be 1 to %d", o.Batch, maxBatch)
	case o.Wait && o.Batch > 1:
		return errors.New("--wait cannot be combined with --batch")
	case o.Get && (o.Wait || o.Batch > 1):
		return errors.New("--get cannot be combined with --wait or --batch")
	case !slices.Contains([]string{"all", "sample", "none"}, o.Verify):
		return fmt.Errorf("--verify %q: must be all, sample or none", o.Verify)
	case o.Type == "":
		return fmt.Errorf("--type is empty; write a task type, such as %s", DefaultType)
	}
	var object map[string]json.RawMessage
	if o.Args != "" && (json.Unmarshal([]byte(o.Args), &object) != nil || object == nil) {
		return fmt.Errorf("--args %.40s is not a JSON object, such as {\"seconds\": 0.1}", o.Args)
	}
	return nil
}

// sums reports whether the tasks add numbers, so that the results can be checked.
func (o *Options) sums() bool { return o.Type == DefaultType && o.Args == "" }

func (o *Options) mode() string {
	switch {
	case o.Get:
		return "get"
	case o.Wait:
		return "wait"
	}
	return "submit"
}

// Report is the result of a benchmark. Rates are per second.
type Report struct {
	Tasks        int     `json:"tasks"`
	Connections  int     `json:"connections"`
	Batch        int     `json:"batch"`
	Mode         string  `json:"mode"` // submit, wait or get
	Type         string  `json:"type"`
	AcceptPerS   float64 `json:"accept_per_s"`     // from the first request to the last response
	EndToEndPerS float64 `json:"end_to_end_per_s"` // from the first request until all tasks are finished
	GetPerS      float64 `json:"get_per_s,omitempty"`
	Latency      Latency `json:"latency_ms"`
	Seconds      float64 `json:"seconds"`
	Verified     int     `json:"verified"` // tasks that were checked afterwards
	Failed       int     `json:"failed"`   // tasks that are not finished or have the wrong result
	Retries      int     `json:"retries"`  // requests that were repeated after 429, 503 or a lost connection
}

// Latency contains percentiles of the request latencies, in milliseconds. First is the first
// request on the first connection. With Wait, it includes the start of the processes that run the
// tasks.
type Latency struct {
	First float64 `json:"first"`
	P50   float64 `json:"p50"`
	P90   float64 `json:"p90"`
	P99   float64 `json:"p99"`
	Max   float64 `json:"max"`
}

// newLatency returns the percentiles of all latencies, by nearest rank. It sorts them.
func newLatency(all []time.Duration) Latency {
	if len(all) == 0 {
		return Latency{}
	}
	slices.Sort(all)
	at := func(percent int) float64 {
		rank := (len(all)*percent + 99) / 100
		return milliseconds(all[max(rank, 1)-1])
	}
	return Latency{P50: at(50), P90: at(90), P99: at(99), Max: at(100)}
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
