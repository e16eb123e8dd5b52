package celery

import (
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

// postgres is a PostgreSQL server of the test's own. The user shop needs no password.
type postgres struct {
	t      *testing.T
	bin    string
	dir    string
	port   string
	user   *syscall.Credential // nil unless the test runs as root, which PostgreSQL refuses
	server *exec.Cmd           // nil while it is stopped
}

func startPostgres(t *testing.T) *postgres {
	t.Helper()
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(found) == 0 {
		t.Skip("PostgreSQL is not installed")
	}
	dir, err := os.MkdirTemp("", "pytasks-postgres-") // only its owner may enter the parent of t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	db := &postgres{t: t, bin: filepath.Dir(found[len(found)-1]), dir: dir}
	t.Cleanup(func() {
		db.stop()
		os.RemoveAll(dir)
	})
	_, db.port, _ = net.SplitHostPort(ports.Free(t, 1)[0])
	if os.Geteuid() == 0 {
		db.user = credentialOf(t, "nobody")
		if err := os.Chown(dir, int(db.user.Uid), int(db.user.Gid)); err != nil {
			t.Fatal(err)
		}
	}
	run(t, db.command("initdb", "-D", "data", "-U", "shop", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"))
	db.start()
	return db
}

func credentialOf(t *testing.T, name string) *syscall.Credential {
	t.Helper()
	account, err := user.Lookup(name)
	if err != nil {
		t.Fatal(err)
	}
	uid, _ := strconv.ParseUint(account.Uid, 10, 32)
	gid, _ := strconv.ParseUint(account.Gid, 10, 32)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
}

func (db *postgres) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(db.bin, program), args...)
	cmd.Dir, cmd.Env = db.dir, []string{"LC_ALL=C"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: db.user}
	return cmd
}

func (db *postgres) start() {
	db.t.Helper()
	server := db.command("postgres", "-D", "data", "-h", "127.0.0.1", "-p", db.port, "-k", "", "-F")
	if err := server.Start(); err != nil {
		db.t.Fatal(err)
	}
	db.server = server
	harness.Eventually(db.t, patience, "PostgreSQL accepts connections", func() error {
		return db.command("pg_isready", "-h", "127.0.0.1", "-p", db.port, "-U", "shop", "-d", "postgres").Run()
	})
}

// stop breaks all connections, and waits until the server has ended.
func (db *postgres) stop() {
	if db.server != nil {
		_ = db.server.Process.Signal(syscall.SIGINT)
		_ = db.server.Wait()
		db.server = nil
	}
}
