package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"pytasks/fsm"
)

// InvitationFile has what a node got for its invitation: the cluster's secret, or a credential. See package invite.
const InvitationFile = "invitation.json"

// keepInvited is how long the identity of an invited node stays in TemporaryRoot after its last start. By then, the
// cluster may have dropped its credential.
const keepInvited = 30 * 24 * time.Hour

// openInvited opens the first free directory in root for the nodes of an invitation. Unlike other temporary
// directories, it keeps its files when it is closed, and loses only its folders. So the same command starts the
// same node again, even if the invitation has expired.
func openInvited(root, invitation string, fault fsm.Fault) (*Dir, error) {
	for i := 1; i <= maxPool; i++ {
		d, err := Open(filepath.Join(root, fmt.Sprintf("%s-%d", invitation, i)), fault)
		if !errors.Is(err, ErrInUse) {
			return d, err
		}
	}
	return nil, fmt.Errorf("%d nodes with this invitation already run on this machine", maxPool)
}

// isKept reports whether a temporary directory has the identity of an invited node that may come back.
func isKept(path string) bool {
	_, err := os.Stat(filepath.Join(path, InvitationFile))
	identity, errIdentity := os.Stat(filepath.Join(path, IdentityFile))
	return err == nil && errIdentity == nil && time.Since(identity.ModTime()) < keepInvited
}

// keepName returns the name that the node had at its first start. Its old attempts would show a new one, too.
func (d *Dir) keepName(name string) string {
	file := filepath.Join(d.Path, "name")
	if kept, err := os.ReadFile(file); err == nil && len(kept) > 0 {
		return string(kept)
	}
	_ = WriteDurably(file, []byte(name)) // the node works under any name
	return name
}

// DoNotKeep makes Close remove all of a temporary directory, although it is that of an invited node.
func (d *Dir) DoNotKeep() error {
	if !d.temporary {
		return nil
	}
	return os.Remove(filepath.Join(d.Path, InvitationFile))
}

// Become gives an invited node the id for which it has a credential. If it had another id, it forgets its old cluster.
func (d *Dir) Become(id string) error {
	if d.ID == id {
		return nil
	}
	if err := os.RemoveAll(filepath.Join(d.Path, "cluster")); err != nil {
		return fmt.Errorf("forget the node's last cluster: %w", err)
	}
	d.ID = id
	return d.write()
}
