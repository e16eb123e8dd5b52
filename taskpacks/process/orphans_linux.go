package process

import (
	"cmp"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
)

// orphanScript waits until the node has ended. Then it kills those processes of tasks that killOnExit has not
// killed, because they had left their process group. It finds them in two ways. If the Host uses cgroups, the
// processes are in cgroups whose paths start with $1. And their environment contains a folder of the Host, whose
// path starts with $2, unless they have removed it.
const orphanScript = `# kills the programs that tasks leave behind when their node is killed
read -r _
if [ "$1" ]; then
	for file in "$1"*/cgroup.kill; do
		[ -e "$file" ] && echo 1 >"$file"
	done
fi
[ "$2" ] || exit
for try in 1 2 3 4 5 6 7 8 9 10; do # more than once, because the processes may be starting others
	found=$(grep -lsF "=$2" /proc/[0-9]*/environ)
	[ "$found" ] || exit
	for file in $found; do
		pid=${file#/proc/}
		kill -9 "${pid%/environ}"
	done
done`

// orphanKiller is a shell that runs orphanScript. We use no Go program for that, because it would need far more
// memory, and every program that uses this package would have to contain it.
type orphanKiller struct {
	once  sync.Once
	shell *exec.Cmd // nil if it is not running
	pipe  io.Closer // the kernel closes it when the node ends
}

// start starts the shell, unless it was started before.
func (k *orphanKiller) start(h *Host) {
	if os.Getpid() == 1 {
		return // the kernel ends all other processes of a container with the first one
	}
	k.once.Do(func() {
		cgroups := ""
		if h.cgroups != nil {
			cgroups = filepath.Join(h.cgroups.base, h.cgroups.prefix)
		}
		folders := h.cfg.Dir + "/" + folderPrefix
		if strings.Contains(folders, "\n") {
			folders = "" // grep would look for each line, and find processes that are not ours
		}
		shell := exec.Command("/bin/sh", "-c", orphanScript, "sh", cgroups, folders)
		shell.Dir = "/"
		// Clear finds the processes of tasks by their environment. With this HOME, it also finds and kills the
		// shell. Otherwise, a slow shell could kill the tasks of the next node that uses this folder.
		home := h.cfg.Dir + "/orphans/" + folderPrefix + "0"
		shell.Env = []string{"PATH=" + cmp.Or(os.Getenv("PATH"), defaultPath), "HOME=" + home}
		shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		pipe, err := shell.StdinPipe()
		if err == nil {
			err = shell.Start()
		}
		if err != nil {
			h.log.Info("if this node is killed, processes that have left their task's group will keep running "+
				"until it starts again", "err", err)
			return
		}
		k.shell, k.pipe = shell, pipe
	})
}

// stop ends the shell. Call it when all processes of tasks are gone.
func (k *orphanKiller) stop() {
	if k.shell != nil {
		k.shell.Process.Kill()
		k.shell.Wait()
		k.pipe.Close()
	}
}
