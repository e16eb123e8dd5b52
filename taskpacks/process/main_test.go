//go:build linux

package process

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/procgroup"
)

// roleKey is an environment variable. If it is set, the test binary acts as a process of a task.
const roleKey = "PROCESS_TEST_ROLE"

func TestMain(m *testing.M) {
	switch os.Getenv(roleKey) {
	case "":
		goleak.VerifyTestMain(m)
	case "worker":
		work(`{"ready":true}`)
	case "fatal":
		work(`{"fatal":{"type":"ImportError","message":"no module named x","traceback":"line 1"}}`)
	case "no memory":
		work(`{"fatal":{"type":"MemoryError","message":"","traceback":"line 1"}}`)
	case "hangs":
		fmt.Println("importing")
		interrupted := make(chan os.Signal, 1)
		signal.Notify(interrupted, os.Interrupt)
		<-interrupted
		work(`{"fatal":{"type":"KeyboardInterrupt","message":"","traceback":"line 7, in import"}}`)
	case "node":
		node(os.Args[1:])
	case "once":
		once(os.Args[1], os.Args[2:])
	case "child":
		child(os.Args[1:])
	}
}

// work implements a worker. It sends first, and then runs one call after the other.
func work(first string) {
	in, out := bufio.NewReader(os.NewFile(3, "requests")), os.NewFile(4, "answers")
	send := func(text string) {
		out.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...))
	}
	send(first)
	if strings.Contains(first, "fatal") {
		return
	}
	for {
		var length [4]byte
		if _, err := io.ReadFull(in, length[:]); err != nil {
			return
		}
		text := make([]byte, binary.BigEndian.Uint32(length[:]))
		if _, err := io.ReadFull(in, text); err != nil {
			return
		}
		var req struct {
			ID, Node, Task, Dir, Tmp string
			Attempt                  int
			Args                     json.RawMessage
		}
		if err := json.Unmarshal(text, &req); err != nil {
			send(fmt.Sprintf(`{"error":{"type":"BadRequest","message":%q}}`, err))
			continue
		}
		var arg struct {
			N, Ms  int
			Text   string
			Argv   []string
			Setsid bool
		}
		json.Unmarshal(req.Args, &arg)
		switch req.Task {
		case "request":
			send(`{"result":` + string(text) + `}`)
		case "pid":
			send(fmt.Sprintf(`{"result":%d}`, os.Getpid()))
		case "spent":
			send(`{"spent":"why"}`)
			send(fmt.Sprintf(`{"result":%d}`, os.Getpid()))
		case "oom score":
			score, _ := os.ReadFile("/proc/self/oom_score_adj")
			send(`{"result":` + string(score) + `}`)
		case "wait for tasks":
			send(`{"waiting":true}`)
			send(`{"waiting":false}`)
			io.ReadFull(in, length[:])
			text := make([]byte, binary.BigEndian.Uint32(length[:]))
			io.ReadFull(in, text)
			send(`{"result":` + string(text) + `}`)
		case "env":
			env, _ := json.Marshal(os.Environ())
			send(`{"result": ` + string(env) + ` }`)
		case "mess": // leaves a mess in its folder, which must be clean before
			entries, err := os.ReadDir(req.Dir)
			info, _ := os.Stat(req.Dir)
			if err != nil || len(entries) > 0 || info.Mode().Perm() != 0o700 {
				send(fmt.Sprintf(`{"error":{"message":"found %v, %v"}}`, entries, err))
				continue
			}
			switch arg.Text {
			case "file":
				os.WriteFile(req.Dir+"/file", []byte("text"), 0o400)
			case "tree":
				os.MkdirAll(req.Dir+"/a/b/c", 0o700)
				os.Chmod(req.Dir+"/a/b", 0)
			case "closed":
				os.Chmod(req.Dir, 0)
			case "removed":
				os.Remove(req.Dir)
			}
			send(fmt.Sprintf(`{"result":%q}`, req.Dir))
		case "raw": // sends these bytes instead of a frame
			out.WriteString(arg.Text)
		case "frame": // sends this text in a frame
			send(arg.Text)
		case "long":
			send(`{"result":"` + strings.Repeat("x", arg.N-2) + `"}`)
		case "progress":
			send(`{"progress":[0.25,"a quarter"]}`)
			send(`{"progress":[0.5,"half"]}`)
			send(`{"result":null}`)
		case "print":
			line := []byte(strings.Repeat("x", 1<<16-1) + "\n")
			for left := arg.N; left > 0; left -= len(line) {
				os.Stdout.Write(line[:min(left, len(line))])
			}
			fmt.Fprint(os.Stderr, arg.Text)
			send(`{"result":1}`)
		case "print later":
			send(`{"result":1}`)
			os.Stdout.Write(make([]byte, arg.N))
		case "wait": // runs until it is told to stop
			interrupted := make(chan os.Signal, 1)
			signal.Notify(interrupted, os.Interrupt)
			send(`{"progress":[0,"waits"]}`)
			<-interrupted
			send(`{"error":{"type":"KeyboardInterrupt","message":"stopped","traceback":"line 3"}}`)
		case "stubborn": // ignores all signals, and so does its child
			signal.Ignore(os.Interrupt, syscall.SIGTERM)
			pid := spawn("child", arg.Setsid, "stubborn")
			send(fmt.Sprintf(`{"progress":[0,"%d"]}`, pid))
			time.Sleep(time.Hour)
		case "spawn": // leaves children running
			pid := spawn("child", arg.Setsid, arg.Argv...)
			if arg.Argv[0] == "orphan" || arg.Argv[0] == "nothing" {
				syscall.Wait4(pid, nil, 0, nil)
			}
			send(fmt.Sprintf(`{"result":%d}`, pid))
		case "spawn and exit":
			pid := spawn("child", arg.Setsid, arg.Argv...)
			send(fmt.Sprintf(`{"progress":[0,"%d"]}`, pid))
			os.Exit(arg.N)
		case "exec":
			syscall.CloseOnExec(4) // as in Python
			syscall.Exec(arg.Argv[0], arg.Argv, os.Environ())
		case "answer and exit":
			send(`{"result":1}`)
			os.Exit(0)
		case "error":
			send(`{"error":{"type":"ValueError","message":"bad","traceback":"line 9","permanent":true}}`)
		case "memory error":
			send(`{"error":{"type":"MemoryError","message":"","traceback":"line 9"}}`)
		case "allocate":
			held := allocate(arg.N)
			send(fmt.Sprintf(`{"result":%d}`, len(held)))
		case "use":
			use(arg.N, arg.Ms)
			send(`{"result":1}`)
		case "use and crash":
			use(arg.N, arg.Ms)
			syscall.Kill(os.Getpid(), syscall.SIGKILL)
		case "child uses": // reports its child, as Python's worker does
			var used syscall.Rusage
			syscall.Wait4(spawn("child", false, "use", fmt.Sprint(arg.N, arg.Ms)), nil, 0, &used)
			cpu := time.Duration(used.Utime.Nano() + used.Stime.Nano())
			send(fmt.Sprintf(`{"usage":{"child_cpu":%f,"child_peak":%d}}`, cpu.Seconds(), used.Maxrss<<10))
			send(`{"result":1}`)
		case "usage": // sends this text as its usage
			send(`{"usage":` + arg.Text + `}`)
			send(`{"result":1}`)
		case "open":
			fd, _ := unix.Open(os.DevNull, unix.O_RDONLY, 0)
			send(fmt.Sprintf(`{"result":%d}`, fd))
		case "reserve":
			_, err := unix.Mmap(-1, 0, arg.N, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
			send(fmt.Sprintf(`{"result":%q}`, fmt.Sprint(err)))
		case "listen":
			send(fmt.Sprintf(`{"result":%q}`, fmt.Sprint(listen(req.Tmp))))
		case "allocate and wait":
			held := allocate(arg.N)
			send(`{"progress":[0,"holds"]}`)
			time.Sleep(time.Hour)
			_ = held
		case "children allocate":
			for range 2 {
				spawn("child", arg.Setsid, "allocate", fmt.Sprint(arg.N))
			}
			time.Sleep(time.Hour)
		}
	}
}

// allocate allocates n bytes of memory and writes to them.
func allocate(n int) []byte {
	b, err := unix.Mmap(-1, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	for i := 0; i < n; i += 4096 {
		b[i] = 1
	}
	return b
}

// use takes n bytes of memory and ms milliseconds of CPU time, however busy the machine is.
func use(n, ms int) {
	end := procgroup.CPUTime(os.Getpid()) + time.Duration(ms)*time.Millisecond
	defer unix.Munmap(allocate(max(1, n)))
	for procgroup.CPUTime(os.Getpid()) < end {
	}
}

// listen creates a socket in a folder, with a name as long as that of Python's multiprocessing.
func listen(dir string) error {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return unix.Bind(fd, &unix.SockaddrUnix{Name: dir + "/pymp-12345678-listener-12345678"})
}

// spawn starts a child that inherits everything, also descriptors 3 and 4.
func spawn(role string, setsid bool, args ...string) int {
	cmd := exec.Command("/proc/self/exe", args...)
	cmd.Env = append(os.Environ(), roleKey+"="+role)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.ExtraFiles = []*os.File{os.NewFile(3, ""), os.NewFile(4, "")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: setsid}
	if err := cmd.Start(); err != nil {
		panic(err)
	}
	return cmd.Process.Pid
}

func child(args []string) {
	switch args[0] {
	case "sleep":
		time.Sleep(time.Hour)
	case "stubborn":
		signal.Ignore(os.Interrupt, syscall.SIGTERM)
		time.Sleep(time.Hour)
	case "orphan": // starts another child and exits
		spawn("child", false, "sleep")
	case "bomb": // starts children that start children; the length of args[1] is the depth
		if args[1] != "" {
			for range 3 {
				spawn("child", false, "bomb", args[1][1:])
			}
		}
		time.Sleep(time.Hour)
	case "chatter": // prints for ever, even if nobody reads
		signal.Ignore(syscall.SIGPIPE)
		for {
			fmt.Println("noise")
		}
	case "allocate":
		var n int
		fmt.Sscan(args[1], &n)
		held := allocate(n)
		fmt.Println("holds")
		time.Sleep(time.Hour)
		_ = held
	case "use":
		var n, ms int
		fmt.Sscan(args[1], &n, &ms)
		use(n, ms)
	}
}

// node acts as a node with a call that never ends. The call has a child with a session of its own. node
// prints the process ids of the worker and the child. args are the scratch folder and, optionally, a
// memory limit.
func node(args []string) {
	cfg := Config{Dir: args[0]}
	if len(args) > 1 {
		fmt.Sscan(args[1], &cfg.MaxMemory)
	}
	h, err := New(cfg)
	if err != nil {
		panic(err)
	}
	exe, err := os.Executable()
	if err != nil {
		panic(err)
	}
	p := h.NewPool(Program{Argv: []string{exe}, Env: []string{roleKey + "=worker"}})
	pid, err := p.Call(context.Background(), Request{Task: "pid"})
	if err != nil {
		panic(err)
	}
	o := observe(context.Background())
	go func() {
		fmt.Println(string(pid), strings.TrimPrefix(<-o.progress, "0 "))
	}()
	p.Call(o, Request{Task: "stubborn", Args: json.RawMessage(`{"setsid":true}`)})
}

// once acts as a program for RunOnce.
func once(what string, args []string) {
	switch what {
	case "copy": // copies standard input to standard output, and writes to descriptor 4
		in, _ := io.ReadAll(os.Stdin)
		os.Stdout.Write(in)
		fmt.Fprint(os.NewFile(4, "result"), "four")
		fmt.Fprint(os.Stderr, "said")
	case "exit":
		fmt.Fprint(os.Stderr, args[0])
		os.Exit(3)
	case "env":
		dir, _ := os.Getwd()
		fmt.Print(strings.Join(append(os.Environ(), "cwd="+dir), "\n"))
		os.WriteFile("left", nil, 0o600)
	case "spawn": // args are "setsid" or something else, and the child's arguments
		fmt.Print(spawn("child", args[0] == "setsid", args[1:]...))
	case "listen":
		fmt.Fprint(os.Stderr, listen(os.TempDir()))
	case "endless":
		for {
			os.Stdout.Write(make([]byte, 1<<16))
		}
	case "wait":
		fmt.Fprint(os.Stderr, "waits")
		time.Sleep(time.Hour)
	case "sh":
		syscall.Exec("/bin/sh", append([]string{"sh", "-c"}, args...), os.Environ())
	}
}

// writeFiles creates files and their folders in dir.
func writeFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func wantFile(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("%s: got %q, %v, want %q", filepath.Base(path), got, err, want)
	}
}
