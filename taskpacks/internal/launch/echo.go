package launch

import (
	"bufio"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// maxEcho limits what a LogPipe keeps for its worker, in bytes. It is MAX_OUTPUT in runner/adapters/output.py.
const maxEcho = 8 << 20

// Echo adds pipes for standard output and standard error, whose text the worker can ask for: see package workers. It
// returns the worker's ends. The loops must run side by side once it has started. They end with its process group.
func (l *LogPipe) Echo(pipes *Pipes) (theirs []*os.File, loops []func()) {
	stdout, fd8 := pipes.FromProcess()
	stderr, fd9 := pipes.FromProcess()
	fd10, bell := pipes.ToProcess()
	questions, fd11 := pipes.FromProcess()
	fd12, answers := pipes.ToProcess()
	ring, _ := bell.SyscallConn() // fails only with pipes
	for i, in := range []*Reader{stdout, stderr} {
		c := NewCopier(in, echo{l, i})
		c.beforeRead = func() { ring.Control(func(fd uintptr) { unix.Write(int(fd), []byte{0}) }) } // never waits
		l.streams, loops = append(l.streams, c), append(loops, c.Run)
	}
	return []*os.File{fd8, fd9, fd10, fd11, fd12}, append(loops, func() {
		defer bell.Close()
		defer questions.File.Close()
		defer answers.Close()
		for lines := bufio.NewScanner(questions); lines.Scan(); {
			kept := l.takeEcho()
			fmt.Fprintf(answers, "\n%s %x %x\n", lines.Bytes(), kept[0], kept[1])
		}
	})
}

// takeEcho logs what is in the pipes of Echo now, and removes the copy.
func (l *LogPipe) takeEcho() (kept [2][]byte) {
	for _, c := range l.streams {
		c.Drain()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	kept, l.echoed = l.echoed, kept
	return kept
}

// echo logs and keeps the text of one stream.
type echo struct {
	log    *LogPipe
	stream int
}

func (e echo) Write(p []byte) (int, error) {
	e.log.Hold() // what the worker has logged before comes first
	defer e.log.Release()
	if kept := &e.log.echoed; len(kept[0])+len(kept[1]) <= maxEcho {
		kept[e.stream] = append(kept[e.stream], p...)
	}
	return e.log.Write(p)
}
