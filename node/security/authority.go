package security

import (
	"context"
	"fmt"

	"pytasks/fsm"
	"pytasks/node/internal/authority"
)

// authorityLabel is the label of the sealed key of the cluster's authority for TLS.
const authorityLabel = "authority"

// OpenAuthorityKey returns the private key of the cluster's authority as PKCS #8.
func (s *Secrets) OpenAuthorityKey(a *fsm.Authority) ([]byte, error) {
	key, err := s.open(authorityLabel, a.SealedBy, a.Sealed)
	if err != nil {
		return nil, fmt.Errorf("open the key of the authority for TLS: %w, or send POST /authority", err)
	}
	return key, nil
}

// lacksAuthority reports whether the cluster could have an authority, but has none yet.
func (u *Upkeep) lacksAuthority() bool {
	return u.cfg.State.Level() >= fsm.Level4 && u.cfg.State.Authority() == nil
}

// updateAuthority creates the first authority, and seals its key again after the cluster secret changed.
func (u *Upkeep) updateAuthority(ctx context.Context) error {
	if u.lacksAuthority() {
		return u.createAuthority(ctx, 0)
	}
	a := u.cfg.State.Authority()
	if a == nil || u.cfg.Secrets.isCurrent(a.SealedBy) {
		return nil
	}
	key, err := u.cfg.Secrets.OpenAuthorityKey(a)
	if err != nil {
		return err
	}
	return u.putAuthority(ctx, a.Certificate, key, a.Version)
}

// ReplaceAuthority creates a new authority.
func (u *Upkeep) ReplaceAuthority(ctx context.Context) error {
	return u.createAuthority(ctx, u.cfg.State.Authority().GetVersion())
}

// createAuthority replaces the authority with this version by a new one.
func (u *Upkeep) createAuthority(ctx context.Context, version uint64) error {
	certificate, key, err := authority.Create()
	if err != nil {
		return fmt.Errorf("create the authority for TLS: %w", err)
	}
	return u.putAuthority(ctx, certificate, key, version)
}

func (u *Upkeep) putAuthority(ctx context.Context, certificate, key []byte, version uint64) error {
	put := &fsm.AuthorityPut{Certificate: certificate, Version: version}
	put.SealedBy, put.Sealed = u.cfg.Secrets.seal(authorityLabel, key)
	_, err := u.cfg.Queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_AuthorityPut{AuthorityPut: put}})
	return err
}
