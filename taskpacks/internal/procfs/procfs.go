// Package procfs reads what Linux says about processes. A process can end at any time, so no function
// fails: it answers as for a process that is gone, and so it does on systems without /proc.
package procfs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// IDs returns the processes in "/proc", or the threads in the folder "task" of a process.
func IDs(folder string) (ids []int) {
	fd, err := syscall.Open(folder, syscall.O_RDONLY|syscall.O_CLOEXEC, 0) // os.Open would try to poll it
	if err != nil {
		return nil
	}
	dir := os.NewFile(uintptr(fd), folder)
	defer dir.Close()
	names, _ := dir.Readdirnames(-1)
	for _, name := range names {
		if id, err := strconv.Atoi(name); err == nil {
			ids = append(ids, id)
		}
	}
	return ids
}

// Path returns the path of a file in which the kernel describes a process.
func Path(pid int, file string) string { return "/proc/" + strconv.Itoa(pid) + "/" + file }

// Read returns the content of the file at Path.
func Read(pid int, file string) []byte { return readFile(Path(pid, file)) }

// readFile takes half as many system calls as os.ReadFile.
func readFile(path string) []byte {
	fd, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer syscall.Close(fd)
	var text []byte
	for buf := [4096]byte{}; ; {
		n, err := syscall.Read(fd, buf[:])
		if n > 0 {
			text = append(text, buf[:n]...)
		} else if err != syscall.EINTR {
			return text
		}
	}
}

// statFields returns what the kernel says about a process, from its state on: "S", its parent, and so
// on. It returns nothing if the process is gone. proc is "/proc", or the list of a process's threads.
func statFields(proc string, pid int) [][]byte {
	stat := readFile(proc + "/" + strconv.Itoa(pid) + "/stat")
	// The format is "17 (any name) S 1 ...". The name may contain brackets and spaces.
	return bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
}

// Parent returns the parent of a process. proc is "/proc" except in tests.
func Parent(proc string, pid int) int {
	fields := statFields(proc, pid)
	if len(fields) < 2 {
		return 0
	}
	return sum(string(fields[1]))
}

// Environ returns the variables with which a process started its program, as "NAME=value". Linux shows
// none while it loads a program, so Environ waits for that, but for at most 2 seconds: a disk may hang.
func Environ(pid int) []string {
	for end := time.Now().Add(2 * time.Second); ; time.Sleep(time.Millisecond) {
		text, err := readAtOnce(Path(pid, "environ"))
		if len(text) > 0 {
			return strings.Split(strings.TrimSuffix(string(text), "\x00"), "\x00")
		}
		if err != nil || !hasEnviron(pid) || time.Now().After(end) {
			return nil
		}
	}
}

// readAtOnce reads a file with one system call. Between two calls, a process could load another program,
// and its file would seem to end there.
func readAtOnce(path string) ([]byte, error) {
	for size := 16 << 10; ; size *= 4 {
		file, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		text := make([]byte, size)
		n, err := file.Read(text)
		file.Close()
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
		if n < size {
			return text[:n], nil
		}
	}
}

// hasEnviron reports whether a process has variables, or may get some from the program that it is loading.
func hasEnviron(pid int) bool {
	const memorySize, codeStart, environStart, environEnd = 20, 23, 47, 48 // in statFields
	fields := statFields("/proc", pid)
	if len(fields) <= environEnd || string(fields[memorySize]) == "0" { // it has ended, or belongs to the kernel
		return false
	}
	// The kernel sets the start of the code after it has stored the environment.
	return string(fields[codeStart]) == "0" || !bytes.Equal(fields[environStart], fields[environEnd])
}

// Tree returns a process, and up to 256 of the descendants that main threads have started.
func Tree(pid int) []int {
	found := []int{pid}
	for i := 0; i < len(found) && len(found) <= 256; i++ {
		found = append(found, Children(found[i], found[i])...)
	}
	return found[:min(len(found), 257)]
}

// Family returns a process and all of its descendants. Parents come before their children.
func Family(pid int) []int {
	found := []int{pid}
	for i := 0; i < len(found); i++ {
		for _, thread := range IDs(Path(found[i], "task")) {
			found = append(found, Children(found[i], thread)...)
		}
	}
	return found
}

// Children returns the children of a thread. Not every kernel lists them.
func Children(pid, thread int) (pids []int) {
	for field := range bytes.FieldsSeq(Read(pid, "task/"+strconv.Itoa(thread)+"/children")) {
		pids = append(pids, sum(string(field)))
	}
	return pids
}

// IsZombie reports whether a process has ended. It is still listed until its parent waits for it.
func IsZombie(pid int) bool {
	fields := statFields("/proc", pid)
	return len(fields) == 0 || fields[0][0] == 'Z' || fields[0][0] == 'X'
}

// IsBusy reports whether a thread of a process runs, or waits for a CPU or a disk.
func IsBusy(pid int) bool {
	folder := Path(pid, "task")
	return slices.ContainsFunc(IDs(folder), func(id int) bool {
		fields := statFields(folder, id)
		return len(fields) > 0 && (fields[0][0] == 'R' || fields[0][0] == 'D')
	})
}

// Blocks reports whether the main thread of a process blocks a signal.
func Blocks(pid int, s syscall.Signal) bool {
	var mask uint64
	_, rest, _ := bytes.Cut(Read(pid, "status"), []byte("\nSigBlk:"))
	_, _ = fmt.Sscanf(string(rest), "%x", &mask)
	return mask&(1<<(s-1)) != 0
}

// ThreadTicks returns the CPU time of each thread of a process, in ticks of 10 ms.
func ThreadTicks(pid int) map[int]int {
	const userTime, systemTime = 11, 12 // in statFields
	folder, ticks := Path(pid, "task"), map[int]int{}
	for _, id := range IDs(folder) {
		if fields := statFields(folder, id); len(fields) > systemTime {
			ticks[id] = sum(string(fields[userTime]), string(fields[systemTime]))
		}
	}
	return ticks
}

// Resident returns the memory that a process uses, in bytes, including shared memory. It is 0 if
// the process is gone.
func Resident(pid int) int64 {
	fields := bytes.Fields(Read(pid, "statm"))
	if len(fields) < 2 {
		return 0
	}
	pages, _ := strconv.ParseInt(string(fields[1]), 10, 64)
	return pages * int64(os.Getpagesize())
}

// Faults returns the page faults of a process that needed no disk. Each may have copied a page that it had shared.
func Faults(pid int) int64 {
	const minorFaults = 7 // in statFields
	if fields := statFields("/proc", pid); len(fields) > minorFaults {
		return int64(sum(string(fields[minorFaults])))
	}
	return 0
}

// OwnMemory returns how many bytes of a process would count against the limit of a cgroup. Memory that
// processes share is divided among them, and private leaves it out. Mapped files are left out, because the kernel can
// drop them. If the node may not read that, both are Resident. It takes longer the larger the process is.
func OwnMemory(pid int) (own, private int64) {
	text := Read(pid, "smaps_rollup")
	all, ok := Number(text, "Pss")
	if !ok {
		own = Resident(pid)
		return own, own
	}
	files, _ := Number(text, "Pss_File") // since Linux 5.3
	dirty, _ := Number(text, "Private_Dirty")
	return (all - files) << 10, min(dirty, all-files) << 10
}

// Number returns the number in a line such as "VmRSS:  1024 kB", which is not the first of text.
func Number(text []byte, name string) (n int64, ok bool) {
	_, rest, _ := bytes.Cut(text, []byte("\n"+name+":"))
	line, _, _ := bytes.Cut(rest, []byte("\n"))
	n, err := strconv.ParseInt(string(bytes.TrimSpace(bytes.TrimSuffix(line, []byte("kB")))), 10, 64)
	return n, err == nil
}
