package machine

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Card is a sample of one GPU. What nvidia-smi does not know is zero.
type Card struct {
	Name        string  // as in CUDA_VISIBLE_DEVICES
	Busy        float64 // the share of the time in which it has computed, from 0 to 1
	Memory      int64   // bytes in use
	TotalMemory int64
	Exclusive   bool          // its compute mode admits only one process
	PIDs        []int         // of the processes that can compute on it; in a container, they may be those of the host
	Sizes       map[int]int64 // the bytes that each of them holds, if known

	// ReadCards leaves these to its caller.
	Taken bool   // other people use it
	Why   string // what shows that, for people
	Own   int64  // the thousandths of it that the node's processes have, idle or not
}

// ReadCards asks nvidia-smi about the GPUs with these names: its own numbers, or the beginnings of UUIDs. It knows
// nothing about instances of MIG. If the driver hangs, ReadCards may not even return when ctx ends.
func ReadCards(ctx context.Context, names []string) ([]Card, error) {
	gpus, err := querySMI(ctx, "gpu", "index", "uuid", "utilization.gpu", "memory.used", "memory.total", "compute_mode")
	if err != nil {
		return nil, err
	}
	apps, err := querySMI(ctx, "compute-apps", "gpu_uuid", "pid", "used_memory")
	if err != nil {
		return nil, err
	}
	number := func(text string) int64 { // 0 for "[N/A]", "[Not Supported]" and the like
		n, _ := strconv.ParseInt(text, 10, 64)
		return n
	}
	cards := make([]Card, len(names))
	for i, name := range names {
		cards[i].Name = name
		at := slices.IndexFunc(gpus, func(gpu []string) bool { return gpu[0] == name || strings.HasPrefix(gpu[1], name) })
		if at < 0 {
			continue
		}
		gpu, c := gpus[at], &cards[i]
		c.Busy, c.Memory, c.TotalMemory = float64(number(gpu[2]))/100, number(gpu[3])<<20, number(gpu[4])<<20
		c.Exclusive, c.Sizes = strings.HasPrefix(gpu[5], "Exclusive"), map[int]int64{}
		for _, app := range apps {
			if pid := int(number(app[1])); app[0] == gpu[1] && pid > 0 {
				if c.PIDs = append(c.PIDs, pid); !strings.HasPrefix(app[2], "[") {
					c.Sizes[pid] = number(app[2]) << 20
				}
			}
		}
	}
	return cards, nil
}

// querySMI returns the rows that have all fields.
func querySMI(ctx context.Context, subject string, fields ...string) (rows [][]string, err error) {
	out, err := smi(ctx, "--query-"+subject+"="+strings.Join(fields, ","), "--format=csv,noheader,nounits").Output()
	if err != nil {
		return nil, fmt.Errorf("run nvidia-smi: %w %.200q", err, out) // it prints its errors to standard output
	}
	for line := range strings.Lines(string(out)) {
		if row := strings.SplitN(strings.TrimSpace(line), ", ", len(fields)); len(row) == len(fields) {
			rows = append(rows, row)
		}
	}
	return rows, nil
}

func smi(ctx context.Context, args ...string) *exec.Cmd {
	program := "nvidia-smi"
	if _, err := exec.LookPath(program); err != nil && exists("/", wslSMI) {
		program = "/" + wslSMI
	}
	return exec.CommandContext(ctx, program, args...)
}

var cudaVersion = regexp.MustCompile(`<cuda_(?:umd_)?version>(\d+\.\d+)<`)

// CUDA returns the newest version that the driver supports, such as "12.4", or "" if it does not tell in time.
func CUDA(timeout time.Duration) string {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	answer := make(chan []byte, 1)
	go func() { // nobody waits for it, because a process that hangs in the driver cannot be killed
		out, _ := smi(ctx, "--query", "-u", "-x").Output() // as mamba asks
		answer <- out
	}()
	select {
	case out := <-answer:
		if match := cudaVersion.FindSubmatch(out); match != nil {
			return string(match[1])
		}
	case <-ctx.Done():
	}
	return ""
}
