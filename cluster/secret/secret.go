package secret

import (
	"bufio"
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"unique"
)

const (
	prefix  = "pts1_" // starts the text form; version 1
	size    = 32      // bytes of a secret
	sumSize = 4       // bytes of the checksum in the text form
)

// encoding is the encoding of the text form. Strict rejects a last character with unused bits set.
var encoding = base64.RawURLEncoding.Strict()

// Secret is the secret of a cluster. Compare secrets with ==. The zero value is not a secret. Only
// Text reveals a secret; every other way to print it gives "***".
type Secret struct {
	// A unique.Handle is a pointer that compares like the value it points to. fmt does not call
	// methods of unexported fields, so it would print the bytes of a plain array in a Ring or any
	// other struct with a secret.
	key unique.Handle[[size]byte]
}

// New returns a new random secret.
func New() Secret {
	var key [size]byte
	_, _ = rand.Read(key[:]) // it never fails
	return Secret{unique.Make(key)}
}

// Parse parses the text form. Its errors do not contain any part of the secret.
func Parse(text string) (s Secret, err error) {
	body, ok := strings.CutPrefix(strings.TrimSpace(text), prefix)
	if !ok {
		return s, fmt.Errorf("a secret starts with %s: create one with `pytasks secret new`", prefix)
	}
	want := encoding.EncodedLen(size + sumSize)
	switch {
	case len(body) < want:
		return s, fmt.Errorf("the secret is cut off: it has %d of %d characters",
			len(prefix)+len(body), len(prefix)+want)
	case len(body) > want:
		return s, fmt.Errorf("the secret is too long: it has %d characters, not %d",
			len(prefix)+len(body), len(prefix)+want)
	}
	raw, err := encoding.DecodeString(body)
	if err != nil || len(raw) != size+sumSize || string(raw[size:]) != string(checksum(raw[:size])) {
		return s, errors.New("the secret has a typing error: its checksum is wrong")
	}
	return Secret{unique.Make([size]byte(raw[:size]))}, nil
}

func checksum(key []byte) []byte {
	sum := sha256.Sum256(append([]byte("pytasks secret"), key...))
	return sum[:sumSize]
}

// Text returns the text form, which has 53 characters and reveals the secret.
func (s Secret) Text() string {
	return prefix + encoding.EncodeToString(append(s.bytes(), checksum(s.bytes())...))
}

func (s Secret) bytes() []byte {
	key := s.key.Value()
	return key[:]
}

// ID returns 12 hexadecimal digits that identify the secret without revealing it.
func (s Secret) ID() string { return hex.EncodeToString(s.derive("id", 6)) }

// GossipKey returns the AES-256 key for gossip, 32 bytes.
func (s Secret) GossipKey() []byte { return s.derive("gossip", 32) }

// derive returns a key of n bytes for one purpose.
func (s Secret) derive(label string, n int) []byte {
	key, err := hkdf.Key(sha256.New, s.bytes(), nil, "pytasks v1 "+label, n)
	if err != nil {
		panic(err) // n is too large: a bug in this package
	}
	return key
}

// Seal encrypts plain with AES-256-GCM, so that only holders of the secret can open it. The random
// nonce precedes the ciphertext. Open needs the same label, which states the purpose of the data.
func (s Secret) Seal(label string, plain []byte) []byte {
	return s.box(label).Seal(nil, nil, plain, []byte(label))
}

// Open decrypts the output of Seal.
func (s Secret) Open(label string, sealed []byte) ([]byte, error) {
	box := s.box(label)
	if len(sealed) < box.Overhead() {
		return nil, errors.New("the sealed data are cut off")
	}
	plain, err := box.Open(nil, nil, sealed, []byte(label))
	if err != nil {
		return nil, errors.New("the data were sealed with another secret or label, or are damaged")
	}
	return plain, nil
}

func (s Secret) box(label string) cipher.AEAD {
	block, err := aes.NewCipher(s.derive("seal "+label, 32))
	if err != nil {
		panic(err) // the key has 32 bytes
	}
	box, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		panic(err) // the block has 16 bytes
	}
	return box
}

const hidden = "***"

// String hides the secret.
func (Secret) String() string { return hidden }

// GoString hides the secret.
func (Secret) GoString() string { return hidden }

// Format hides the secret, whatever the verb.
func (Secret) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte(hidden)) }

// LogValue hides the secret.
func (Secret) LogValue() slog.Value { return slog.StringValue(hidden) }

// MarshalText hides the secret.
func (Secret) MarshalText() ([]byte, error) { return []byte(hidden), nil }

// Ring holds the secrets that a node accepts, at least one. It uses the first one itself.
type Ring struct {
	mu       sync.Mutex
	secrets  []Secret         // guarded by mu; never changed in place
	watchers []func([]Secret) // guarded by mu
}

// NewRing returns a ring that uses first and also accepts more.
func NewRing(first Secret, more ...Secret) *Ring {
	r := &Ring{secrets: []Secret{first}}
	for _, s := range more {
		r.Add(s)
	}
	return r
}

// Secrets returns all secrets, the one in use first.
func (r *Ring) Secrets() []Secret {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.secrets)
}

// Current returns the secret in use.
func (r *Ring) Current() Secret {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.secrets[0]
}

// Find returns the secret with the given id.
func (r *Ring) Find(id string) (Secret, bool) {
	for _, s := range r.Secrets() {
		if s.ID() == id {
			return s, true
		}
	}
	return Secret{}, false
}

// Add accepts another secret.
func (r *Ring) Add(s Secret) {
	r.change(func(all []Secret) []Secret {
		if slices.Contains(all, s) {
			return all
		}
		return append(all, s)
	})
}

// Use switches to the secret with the given id, if the ring has it.
func (r *Ring) Use(id string) {
	r.change(func(all []Secret) []Secret {
		i := slices.IndexFunc(all, func(s Secret) bool { return s.ID() == id })
		if i > 0 {
			s := all[i]
			all = slices.Insert(slices.Delete(all, i, i+1), 0, s)
		}
		return all
	})
}

// Set replaces all secrets in the ring. It then uses the first one. all must not be empty.
func (r *Ring) Set(all []Secret) {
	r.change(func([]Secret) []Secret { return slices.Clone(all) })
}

// Watch calls f with the secrets, now and after each change. The method that changes the ring
// returns only after f has. f must not use the ring.
func (r *Ring) Watch(f func([]Secret)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.watchers = append(r.watchers, f)
	f(slices.Clone(r.secrets))
}

func (r *Ring) change(f func([]Secret) []Secret) {
	r.mu.Lock()
	defer r.mu.Unlock()
	next := f(slices.Clone(r.secrets))
	if slices.Equal(next, r.secrets) {
		return
	}
	r.secrets = next
	for _, watch := range r.watchers {
		watch(slices.Clone(next))
	}
}

// maxFile is the maximum size of a file with secrets, in bytes.
const maxFile = 64 << 10

// ReadFile reads secrets from a file, one per line. The first one is used; the others are also
// accepted. It skips empty lines and lines that start with #. It returns an error if other users
// can read the file.
func ReadFile(path string) ([]Secret, error) { return Files{}.ReadSecrets(path) }

// Files reads the files with secrets and certificates that an operator has saved.
type Files struct {
	// Decode returns the text of a file, for example without a byte order mark. nil keeps the bytes.
	Decode func(content []byte) []byte
}

func (f Files) text(content []byte, err error) ([]byte, error) {
	if err != nil || f.Decode == nil {
		return content, err
	}
	return f.Decode(content), nil
}

// ReadSecrets is ReadFile with f.Decode.
func (f Files) ReadSecrets(path string) ([]Secret, error) {
	text, err := f.text(readPrivate(path))
	if err != nil {
		return nil, err
	}
	var all []Secret
	lines := bufio.NewScanner(bytes.NewReader(text))
	for n := 1; lines.Scan(); n++ {
		line := strings.TrimSpace(lines.Text())
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		s, err := Parse(line)
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", path, n, err)
		}
		all = append(all, s)
	}
	if err := lines.Err(); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%s contains no secret: create one with `pytasks secret new`", path)
	}
	return all, nil
}

// IsPrivate reports whether no other user of the machine can read or change the file. There is one
// exception: a file of root may be readable by its group if this process does not run as root. That
// is how systemd, Kubernetes and Debian packages pass secrets to a service.
func IsPrivate(info fs.FileInfo) bool { return private(info, os.Geteuid()) }

func private(info fs.FileInfo, uid int) bool {
	others := info.Mode().Perm() & 0o077
	if belongsToRoot(info) && uid != 0 && info.Mode().IsRegular() {
		others &^= 0o040
	}
	return others == 0
}

// readPrivate reads a file and returns an error unless it is private.
func readPrivate(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	switch mode := info.Mode(); {
	case !mode.IsRegular():
		return nil, fmt.Errorf("%s is not a file", path)
	case !IsPrivate(info):
		return nil, fmt.Errorf("%s has mode %04o, so other users on this machine can read it: run chmod 0600 %[1]s",
			path, mode.Perm())
	case info.Size() > maxFile:
		return nil, fmt.Errorf("%s has %d bytes; the maximum is %d", path, info.Size(), maxFile)
	}
	text := make([]byte, info.Size())
	if _, err := f.ReadAt(text, 0); err != nil && len(text) > 0 {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return text, nil
}

// RingFile is the file in a node's data directory that holds a SavedRing as JSON.
const RingFile = "secrets.json"

// SavedRing is what a node saves about its cluster secrets.
type SavedRing struct {
	// Secrets holds the secrets that the node accepts. It uses the first one.
	Secrets []string `json:"secrets"`
	// Given holds the ids of the secrets that the node was started with when it saved this. Older
	// releases do not save them.
	Given []string `json:"given,omitempty"`
	// Replacing is the id of the secret that a running rotation replaces, or "" if none is running.
	Replacing string `json:"from"`
	// Replaced holds the ids of the secrets that earlier rotations replaced.
	Replaced []string `json:"replaced,omitempty"`
}
