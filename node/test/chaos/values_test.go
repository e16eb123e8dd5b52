//go:build linux

package chaos

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"pytasks/node/test/libraries"
)

const (
	// valuesLimit is how soon after a fault testdata/values.py must end. A node tries twice for
	// 30 s before it reports that an argument does not fit.
	valuesLimit = 80 * time.Second
	// valuesTimeout is how long the program may run in all. After that it counts as hanging.
	valuesTimeout = 120 * time.Second
	// Patterns for files in a node's folder of blobs.
	ephemeralFiles, unfinishedFiles = "00707476616c7565*", "*.part"
)

// valueRows returns the rows that hit large values on their way. In most, a Python program sends its
// requests to one node, the entry, and its calls run on one node, the worker.
func valueRows() []row {
	const one, two = true, false // whether the entry is also the worker
	kill := func(stage string, isOneNode bool, want report) func(*run) {
		return func(r *run) {
			calls := "everything"
			if stage == "downloading" && !isOneNode { // the worker may still be fetching the arguments of later calls
				calls = "result"
			}
			p := r.startValues(isOneNode, calls, 20, stage)
			p.resume()
			p.await("paused")
			if stage == "uploading" {
				p.entry.waitUnfinished()
			}
			r.kill(p.entry)
			p.finish(want)
		}
	}
	damage := func(calls, stage string, isOneNode bool) func(*run) {
		return func(r *run) {
			p := r.startValues(isOneNode, calls, 20, stage)
			p.resume()
			p.await("paused")
			r.damageValues()
			p.finish(report{Repeated: 1})
		}
	}
	var rows []row
	add := func(name string, fault func(*run)) {
		rows = append(rows, withPython(row{name: "values: " + name, sizes: []int{3}, fault: fault}))
	}
	add("entry killed during an upload", kill("uploading", two, report{}))
	add("only copy of an argument killed", kill("uploaded", two, report{Repeated: 1}))
	add("only copy of a result killed", kill("computed", one, report{Repeated: 1}))
	add("only copy killed during a download", kill("downloading", one, report{Repeated: 1, Broken: 1}))
	add("entry killed during a download", kill("downloading", two, report{Broken: 1}))
	add("receiver of a durable upload killed", func(r *run) { r.killInDurableUpload(true) })
	add("follower of a durable upload killed", func(r *run) { r.killInDurableUpload(false) })
	add("arguments damaged on the entry", damage("everything", "uploaded", two))
	add("result damaged", damage("result", "computed", two))
	add("arguments damaged on the worker", damage("everything", "uploaded", one))

	const short = minFreeDisk + 16<<20 // enough for small tasks
	for _, c := range []fullDisk{
		{"entry has no room for an argument", false, short, "argument", 48, ""}, // another node takes it
		{"entry is below --min-free-disk", false, minFreeDisk / 2, "argument", 20,
			"is nearly full. Nothing was queued"},
		{"worker has no room for an argument", true, short, "argument", 48, "short of disk space"},
		{"worker has no room to keep a result", true, short, "result", 48, "short of disk space"},
		{"worker has no room to write a result", true, short, "result", 80, "the result needs 80 MiB"},
	} {
		add("disk of the "+c.name, c.fault)
		row := &rows[len(rows)-1]
		row.disk, row.lease = smallDisk, true // see diskRows
		row.flags = append(row.flags, "--min-free-disk", fmt.Sprint(minFreeDisk))
	}
	return rows
}

// fullDisk is a row in which a value does not fit on a disk.
type fullDisk struct {
	name     string
	isWorker bool   // it is the worker's disk, not the entry's
	leave    int64  // free bytes
	calls    string // for testdata/values.py
	mib      int    // size of the value
	want     string // in the program's error; "" means the right result
}

func (c fullDisk) fault(r *run) {
	p := r.startValues(false, c.calls, c.mib, "")
	n := p.entry
	if c.isWorker {
		n = p.worker
	}
	r.faults++
	n.fillDisk(c.leave)
	if c.leave < minFreeDisk {
		r.waitDiskFull(p.worker) // the leader hears of it only with a heartbeat
	}
	p.resume()
	p.waitReport(report{Error: c.want})
	if files := n.blobs(ephemeralFiles); len(files) > 0 {
		r.Errorf("%s has stored %v, want it to lack the space", n.name, files)
	}
	n.freeDisk()
}

// withPython returns a row whose nodes can run the calls of testdata/values.py.
func withPython(row row) row {
	row.flags = append(row.flags, "--python", libraries.Debian)
	row.anyRate = true // the program's report proves that the fault had an effect
	return row
}

// crashInValues crashes the entry at a failpoint. If it is also the worker, it takes the only copy of
// a result with it, and the program must repeat a task.
func crashInValues(isOneNode bool) func(r *run, point string) {
	return func(r *run, point string) {
		p := r.startValues(isOneNode, "everything", 20, "")
		r.crash(p.entry, point, 1, p.resume)
		var want report
		if isOneNode {
			want.Repeated = 1
		}
		p.finish(want)
	}
}

// report is what testdata/values.py prints at its end. It prints none after a wrong result.
type report struct {
	Repeated int    // tasks that it has sent again because a value was lost
	Broken   int    // downloads that broke off
	Error    string // of the first call that failed
}

// valuesProgram is a running testdata/values.py.
type valuesProgram struct {
	r             *run
	entry, worker *node
	stdin         io.Writer
	lines         chan string   // its output; closed after ended
	resumed       time.Time     // when its last pause ended
	ended         chan struct{} // closed when it has ended
	err           error         // its exit status and standard error; read it after ended is closed
}

// startValues starts the program on a host of its own, and waits until it is ready. The worker is the
// leader. See the program for the arguments.
func (r *run) startValues(isOneNode bool, calls string, mib int, stage string) *valuesProgram {
	r.Helper()
	p := &valuesProgram{r: r, worker: r.all.leader(), lines: make(chan string, 100), ended: make(chan struct{})}
	if p.entry = p.worker; !isOneNode {
		p.entry = r.all.without(p.worker)[0]
	}
	p.worker.takeValueCalls()
	addrs := []string{p.entry.url()}
	for _, n := range r.all.without(p.entry, p.worker) {
		addrs = append(addrs, n.url())
	}
	if !isOneNode {
		addrs = append(addrs, p.worker.url())
	}
	p.start(addrs, "testdata/values.py", calls, fmt.Sprint(mib), stage)
	return p
}

// start starts a program that talks to these addresses, and waits until it is ready.
func (p *valuesProgram) start(addrs []string, args ...string) {
	r := p.r
	r.Helper()
	h, err := r.network.addHost()
	check(r, err)

	ctx, cancel := context.WithTimeout(r.Context(), valuesTimeout)
	r.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, libraries.Debian, append([]string{"-B"}, args...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Env = []string{"HOME=" + r.TempDir(), "PYTHONPATH=../../../taskpacks/python/client", "PYTASKS_CONTEXT=none",
		"PYTASKS_ADDR=" + strings.Join(addrs, ","),
		"PYTASKS_TOKEN=" + strings.TrimPrefix(p.entry.adminKey(), "Bearer ")}
	var stderr strings.Builder
	cmd.Stderr = &stderr
	p.stdin, err = cmd.StdinPipe()
	check(r, err)
	stdout, err := cmd.StdoutPipe()
	check(r, err)
	check(r, h.onThread(cmd.Start))
	r.Cleanup(func() { <-p.ended })
	go func() {
		defer close(p.lines)
		defer close(p.ended)
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			p.lines <- lines.Text()
		}
		if err := cmd.Wait(); err != nil {
			p.err = fmt.Errorf("%s: %w\n%s", args[0], errors.Join(ctx.Err(), err), &stderr)
		}
	}()
	p.await("ready")
}

// takeValueCalls gives the node the label that the program's calls ask for.
func (n *node) takeValueCalls() {
	n.t.Helper()
	eventually(n.t, healTimeout, n.name+" gets its label", func() error {
		a, err := n.send(5*time.Second, http.MethodPost, "/nodes/"+n.name+"/labels", `{"runs":"values"}`)
		return statusError(a, err, http.StatusOK)
	})
}

// await returns the program's next line, which must begin with want.
func (p *valuesProgram) await(want string) string {
	p.r.Helper()
	line, ok := <-p.lines
	if !ok {
		p.r.Fatalf("the program has ended, want it to print %q: %v", want, p.err)
	}
	if !strings.HasPrefix(line, want) {
		p.r.Fatalf("the program printed %q, want %q", line, want)
	}
	return line
}

// resume ends a pause. If the program has ended, await reports that.
func (p *valuesProgram) resume() {
	p.resumed = time.Now()
	_, _ = io.WriteString(p.stdin, "\n")
}

// finish lets the program end while dead nodes stay dead, and then starts them again.
func (p *valuesProgram) finish(want report) {
	p.r.Helper()
	p.resume()
	if !p.worker.running() {
		p.r.all.running()[0].takeValueCalls()
	}
	p.waitReport(want)
	p.r.waitNoUnfinished()
	p.r.restartDead()
}

// waitReport waits until the program ends. The counts in want are minimums, which prove that the
// fault has hit a value.
func (p *valuesProgram) waitReport(want report) {
	p.r.Helper()
	var got report
	check(p.r, json.Unmarshal([]byte(p.await("{")), &got))
	<-p.ended
	check(p.r, p.err)
	p.r.measure("the program ends", time.Since(p.resumed), valuesLimit)
	p.r.Logf("the program reports %+v", got)
	if got.Repeated < want.Repeated || got.Broken < want.Broken ||
		!strings.Contains(got.Error, want.Error) || want.Error == "" && got.Error != "" {
		p.r.Errorf("the program reports %+v, want %+v", got, want)
	}
}

// blobs returns the files in the node's folder of blobs that match a pattern.
func (n *node) blobs(pattern string) (paths []string) {
	n.t.Helper()
	check(n.t, n.host.onThread(func() (err error) {
		paths, err = filepath.Glob(filepath.Join(n.data(), "blobs", pattern))
		return err
	}))
	return paths
}

// waitUnfinished waits until the node has written a part of a large blob.
func (n *node) waitUnfinished() {
	n.t.Helper()
	eventually(n.t, healTimeout, n.name+" has a part of the upload", func() error {
		for _, path := range n.blobs(unfinishedFiles) {
			if info, err := os.Stat(path); err == nil && info.Size() >= 4<<20 {
				return nil
			}
		}
		return errors.New("it has no large unfinished file")
	})
}

// waitNoUnfinished waits until no running node has an unfinished blob.
func (r *run) waitNoUnfinished() {
	r.Helper()
	for _, n := range r.all.running() {
		eventually(r, healTimeout, n.name+" removes its unfinished files", func() error {
			if files := n.blobs(unfinishedFiles); len(files) > 0 {
				return fmt.Errorf("it has %v", files)
			}
			return nil
		})
	}
}

// damageValues changes bytes in the middle of all ephemeral blobs, and sets their times back.
func (r *run) damageValues() {
	r.Helper()
	r.faults++
	for _, n := range r.all {
		for _, path := range n.blobs(ephemeralFiles) {
			f, err := os.OpenFile(path, os.O_WRONLY, 0)
			if errors.Is(err, fs.ErrNotExist) {
				continue // its task is done
			}
			check(r, err)
			info, err := f.Stat()
			check(r, err)
			_, err = f.WriteAt([]byte("damaged!"), info.Size()/2)
			check(r, errors.Join(err, f.Close(), os.Chtimes(path, time.Time{}, info.ModTime())))
		}
	}
}

// killInDurableUpload kills a node while the other voters copy a file that is half uploaded. Without
// the receiver, the client sends the file to another node. Without a follower, the upload must succeed.
func (r *run) killInDurableUpload(isReceiver bool) {
	r.Helper()
	content, receiver, victim := randomText(1, 24<<20), r.all.follower(), r.all.leader()
	if isReceiver {
		victim = receiver
	}
	body, sender := io.Pipe()
	defer sender.Close()
	var a response
	sent := make(chan error, 1)
	go func() {
		var err error
		a, err = receiver.sendFrom(healTimeout, http.MethodPost, "/files?name=a.txt", body,
			"Content-Type", "text/plain")
		sent <- err
	}()
	_, err := io.WriteString(sender, content[:len(content)/2])
	check(r, err)
	for _, n := range r.all {
		n.waitUnfinished()
	}
	r.kill(victim)
	_, _ = io.WriteString(sender, content[len(content)/2:]) // the request reports a failure
	sender.Close()
	if err = <-sent; isReceiver {
		a, err = r.all.running()[0].send(healTimeout, http.MethodPost, "/files?name=a.txt", content,
			"Content-Type", "text/plain")
	}
	check(r, statusError(a, err, http.StatusOK))
	var file struct {
		Name string `json:"$file"`
	}
	check(r, json.Unmarshal(a.body, &file))
	r.waitNoUnfinished()
	for _, n := range r.all.running() {
		if len(n.blobs(file.Name)) == 0 {
			r.Errorf("%s lacks the file, want it on a majority", n.name)
		}
	}
	r.restart(victim)
	r.waitNoUnfinished()
	for _, n := range r.all {
		a, err := n.send(healTimeout, http.MethodGet, "/files/"+file.Name, "", "Authorization", n.token())
		if check(r, statusError(a, err, http.StatusOK)); string(a.body) != content {
			r.Errorf("%s returns other content (%d bytes), want the %d bytes of the upload",
				n.name, len(a.body), len(content))
		}
	}
}
