package auth

import (
	"slices"
	"time"
)

// Recheck returns an error if a token that an earlier Verify accepted has expired since, or if its
// key is gone. It does not check the signature again, so it is cheap. Its errors are *Error.
func (s *KeySet) Recheck(c *Claims, now time.Time) error {
	if c.Expires != nil && !now.Before(c.Expires.Time) {
		return ErrExpired
	}
	if !slices.ContainsFunc(s.keys, func(k *Key) bool { return k.ID == c.key }) {
		return ErrKey
	}
	return nil
}
