package security

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/cluster/secret"
)

const (
	// askTimeout is how long a node waits for the answers of the others.
	askTimeout = 5 * time.Second
	// retireFor is how long a node still accepts a secret after it has stopped listing it for other
	// nodes. A node that asked just before may still switch to that secret, for up to askTimeout.
	retireFor = 2 * askTimeout
)

// isGiven reports whether a secret is in the operator's file and was not replaced. mu is held.
func (s *Secrets) isGiven(one secret.Secret) bool {
	return slices.Contains(s.cfg.Given, one) && !s.isReplaced(one)
}

// isReplaced reports whether a rotation has replaced a secret. mu is held.
func (s *Secrets) isReplaced(one secret.Secret) bool {
	return slices.Contains(s.saved.Replaced, one.ID())
}

// wanted returns the secret that this node should use while no rotation is running. This is the
// first one in the operator's file, or the current one if a rotation has replaced that. mu is held.
func (s *Secrets) wanted() secret.Secret {
	if first := s.cfg.Given[0]; s.isGiven(first) {
		return first
	}
	return s.ring.Current()
}

// isSettled reports whether followFile has nothing left to do until the next rotation.
func (s *Secrets) isSettled() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := s.ring.Secrets()
	return s.saved.Replacing == "" && slices.Equal(s.saved.Given, secretIDs(s.cfg.Given)) && all[0] == s.wanted() &&
		!slices.ContainsFunc(all[1:], func(one secret.Secret) bool { return !s.isGiven(one) })
}

// hasChoice reports whether the answers of other nodes can change what followFile does. A new node with one
// secret need not connect to all of them.
func (s *Secrets) hasChoice() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.saved.Replacing != "" || !slices.Equal(s.ring.Secrets(), []secret.Secret{s.wanted()})
}

// followFile switches to the first secret in the operator's file when all nodes accept it, and
// drops secrets that are no longer needed. It does nothing during a rotation. If the node has to
// wait for other nodes, the error names them.
func (s *Secrets) followFile(ctx context.Context) error {
	if s.isSettled() || s.cfg.State.SecretRotation() != nil {
		return nil
	}
	var others otherNodes
	if s.hasChoice() {
		others = s.askOthers(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cfg.State.SecretRotation() != nil || s.usesNewSecret() {
		return nil // a rotation has just begun or ended, and followRotation must handle that first
	}
	if old := s.saved.Replacing; old != "" && !others.allAccept(old) {
		// This node was removed from the cluster during a rotation, and the others completed it.
		s.saved.Replaced = append(slices.Clone(s.saved.Replaced), old)
	}
	all, wanted := s.ring.Secrets(), s.wanted()
	silent := others.silent()
	// A node that does not answer may be down. Or it is new and has only the wanted secret, so that it
	// refuses the one in use. If another node uses the wanted secret, all nodes must have it.
	if others.allAccept(wanted.ID()) && (len(silent) == 0 || others.anyUses(wanted.ID())) {
		all = moveToFront(all, wanted)
	} else if i := slices.IndexFunc(all, func(one secret.Secret) bool { return others.allAccept(one.ID()) }); i > 0 {
		all = moveToFront(all, all[i]) // some nodes do not accept the secret in use
	}
	var kept []secret.Secret
	for _, one := range all {
		if one == all[0] || s.isGiven(one) || sealsAnything(s.cfg.State, one.ID()) || others.anyUses(one.ID()) {
			delete(s.retired, one)
			kept = append(kept, one)
			continue
		}
		if s.retired[one].IsZero() {
			s.retired[one] = time.Now()
		}
		// No node switches to a secret that was replaced, so that one can go at once.
		if !s.isReplaced(one) && time.Since(s.retired[one]) < retireFor {
			kept = append(kept, one)
		}
	}
	old := s.ring.Current()
	if err := s.save(kept, "", s.saved.Replaced); err != nil {
		return err
	}
	if all[0] != old {
		s.log.Info("using another cluster secret", "from", old.ID(), "to", all[0].ID())
	}
	if all[0] != wanted {
		waitsFor := append(silent, others.notAccepting(wanted.ID())...)
		return fmt.Errorf("waiting for %s before using the secret in this node's file. If you are replacing the "+
			"cluster's secret, write the new one into their files, too, and restart them. If not, correct the file of "+
			"this node, and restart it", strings.Join(waitsFor, ", "))
	}
	return nil
}

// otherNodes says which secrets the other nodes accept.
type otherNodes []otherNode

type otherNode struct {
	id, name string
	ids      []string // of the secrets that it accepts; it uses the first one
	err      error    // why it did not answer, or nil
}

// askOthers asks all other nodes which secrets they accept, even nodes that are down, unless those
// are temporary. Invited nodes have no secret.
func (s *Secrets) askOthers(ctx context.Context) otherNodes {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var others otherNodes
	for _, n := range s.cfg.State.Nodes() {
		if !n.Gone && !(n.Temporary && n.Down) && n.Invited == nil && n.Id != s.cfg.NodeID {
			others = append(others, otherNode{id: n.Id, name: n.Name})
		}
	}
	var asking sync.WaitGroup
	for i := range others {
		asking.Go(func() {
			n := &others[i]
			var answer []byte
			answer, n.err = s.cfg.Cluster.Call(ctx, n.id, methodSecrets, nil)
			if n.ids = strings.Fields(string(answer)); n.err == nil && len(n.ids) == 0 {
				n.err = errors.New("the node has no secret")
			}
		})
	}
	asking.Wait()
	return others
}

// silent returns the names of the nodes that did not answer.
func (o otherNodes) silent() (names []string) {
	for _, n := range o {
		if n.err != nil {
			names = append(names, n.name)
		}
	}
	return names
}

// notAccepting returns the names of the nodes that answered but do not accept this secret.
func (o otherNodes) notAccepting(id string) (names []string) {
	for _, n := range o {
		if n.err == nil && !slices.Contains(n.ids, id) {
			names = append(names, n.name)
		}
	}
	return names
}

// allAccept reports whether all nodes that answered accept the secret with this id.
func (o otherNodes) allAccept(id string) bool { return o.notAccepting(id) == nil }

// anyAccepts reports whether a node that answered accepts the secret with this id.
func (o otherNodes) anyAccepts(id string) bool {
	return slices.ContainsFunc(o, func(n otherNode) bool { return slices.Contains(n.ids, id) })
}

// anyUses reports whether a node that answered uses the secret with this id.
func (o otherNodes) anyUses(id string) bool {
	return slices.ContainsFunc(o, func(n otherNode) bool { return n.err == nil && n.ids[0] == id })
}
