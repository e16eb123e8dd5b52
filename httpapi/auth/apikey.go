package auth

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"strings"
)

// apiKeyPrefix begins every API key, so that people and scanners of repositories can recognise one.
const apiKeyPrefix = "ptk_"

// ErrAPIKey means that the cluster has no such API key, or that it has expired.
var ErrAPIKey = &Error{code: ErrRevoked.code, message: "This API key was revoked, has expired, or is not from this cluster."}

// NewAPIKey returns a new API key for a user, and the hash to store. The key contains the name of the user,
// and only characters that need no quoting in a URL or a shell.
func NewAPIKey(user string) (key string, hash []byte) {
	key = apiKeyPrefix + hex.EncodeToString([]byte(user)) + "_" + rand.Text()
	_, hash, _ = ParseAPIKey(key)
	return key, hash
}

// ParseAPIKey returns the user whom a token names and its hash. ok is false if it is another kind of token. A fast
// hash is enough, because a key has 130 random bits.
func ParseAPIKey(token string) (user string, hash []byte, ok bool) {
	rest, ok := strings.CutPrefix(token, apiKeyPrefix)
	if !ok {
		return "", nil, false
	}
	encoded, _, _ := strings.Cut(rest, "_")
	name, _ := hex.DecodeString(encoded) // the hash of a damaged key matches no stored one
	sum := sha256.Sum256([]byte(token))
	return string(name), sum[:], true
}
