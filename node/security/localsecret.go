package security

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/config"
)

const (
	// localSecretFile is the name of the file with the local secret.
	localSecretFile = "local-secret"
	// localSecretCheck is how often a node reads this file. All nodes do so at the same moments of
	// the machine's clock. So they all accept a new secret when they switch to it localSecretSwitch later.
	localSecretCheck, localSecretSwitch = 5 * time.Second, time.Second
)

// LocalSecret protects the connections of a node that was started without a cluster secret. All
// nodes of one user on one machine share it in a file that tasks cannot read. Without it, any
// program on the machine could connect to the node and control the cluster.
//
// It encrypts nothing that is stored, so it does not matter if the file is lost.
type LocalSecret struct {
	dir     string
	ring    *secret.Ring
	log     *slog.Logger
	failing bool // the last attempt to share the secret failed
}

// OpenLocalSecret returns the secret in a folder, and creates it if this is the first node. If the
// folder cannot be used, the node gets a secret of its own, and no other node can connect to it.
func OpenLocalSecret(dir string, log *slog.Logger) *LocalSecret {
	l := &LocalSecret{dir: dir, log: log.With("component", "secrets")}
	l.ring = secret.NewRing(l.share(secret.New()))
	return l
}

// Ring returns the secrets that encrypt the traffic between nodes.
func (l *LocalSecret) Ring() *secret.Ring { return l.ring }

// Run keeps the file in place until ctx ends, because programs that tidy up /tmp may remove it.
func (l *LocalSecret) Run(ctx context.Context) error {
	for added := false; ; {
		pause := time.Until(time.Now().Truncate(localSecretCheck).Add(localSecretCheck))
		if added {
			pause = localSecretSwitch
		}
		select {
		case <-time.After(pause):
			added = l.follow()
		case <-ctx.Done():
			return nil
		}
	}
}

// follow writes the file if it is missing. If a new node was faster and wrote another secret, follow
// accepts that one, and uses it from the next call on. By then, all running nodes accept it.
func (l *LocalSecret) follow() (added bool) {
	shared := l.share(l.ring.Current())
	if _, known := l.ring.Find(shared.ID()); known {
		l.ring.Use(shared.ID())
		return false
	}
	l.ring.Add(shared)
	return true
}

// share returns the secret in the file. If there is no file, share writes own to it. If that fails,
// share logs the reason and returns own.
func (l *LocalSecret) share(own secret.Secret) secret.Secret {
	shared, err := readOrCreate(l.dir, own)
	if err != nil {
		if !l.failing {
			l.log.Warn("cannot share a secret with other nodes on this machine, so they cannot join this one; "+
				"start all of them with the same --secret-file", "err", err)
		}
		shared = own
	}
	l.failing = err != nil
	return shared
}

// readOrCreate returns the secret in the file in dir. If there is no file, it creates one with own.
func readOrCreate(dir string, own secret.Secret) (s secret.Secret, err error) {
	if err := config.MakeOwnDir(dir); err != nil {
		return s, err
	}
	file := filepath.Join(dir, localSecretFile)
	if _, err := os.Lstat(file); errors.Is(err, fs.ErrNotExist) {
		if err := create(file, own.Text()+"\n"); err != nil {
			return s, err
		}
	}
	all, err := secret.ReadFile(file)
	if err != nil {
		return s, err
	}
	return all[0], nil
}

// create creates a file with all of its text at once. If another process creates it at the same time,
// the first one wins.
func create(file, text string) error {
	tmp, err := os.CreateTemp(filepath.Dir(file), filepath.Base(file)+"-*")
	if err != nil {
		return err
	}
	defer os.Remove(tmp.Name())
	_, err = tmp.WriteString(text)
	if err := errors.Join(err, tmp.Sync(), tmp.Close()); err != nil { // an empty file after a crash would stay
		return err
	}
	if err := os.Link(tmp.Name(), file); !errors.Is(err, fs.ErrExist) { // unlike Rename, Link replaces nothing
		return err
	}
	return nil
}
