package auth

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"strings"
)

// rsaBits is the size of new RSA keys, and the smallest size that is accepted.
const rsaBits = 2048

// Key is a signing key for tokens: a pair, or only its public half.
type Key struct {
	ID      string // RFC 7638: the thumbprint of the public half
	Public  crypto.PublicKey
	private crypto.Signer // nil if only the public half is known
}

// NewKey returns a new RSA pair.
func NewKey() (*Key, error) {
	private, err := rsa.GenerateKey(rand.Reader, rsaBits)
	if err != nil {
		return nil, fmt.Errorf("make a key: %w", err)
	}
	return newKey(private.Public(), private)
}

// NewLocalKeySet returns a set with a new key that only this process knows.
func NewLocalKeySet() *KeySet {
	public, private, _ := ed25519.GenerateKey(nil) // never fails
	key, _ := newKey(public, private)
	return NewKeySet(Rules{Issuer: "local"}, key)
}

func newKey(public crypto.PublicKey, private crypto.Signer) (*Key, error) {
	k := &Key{Public: public, private: private}
	switch public := public.(type) {
	case *rsa.PublicKey:
		if public.N.BitLen() < rsaBits {
			return nil, fmt.Errorf("the RSA key has %d bits, but needs at least %d", public.N.BitLen(), rsaBits)
		}
	case ed25519.PublicKey:
	default:
		return nil, fmt.Errorf("a key of the type %T cannot sign tokens: use RSA or Ed25519", public)
	}
	sum := sha256.Sum256([]byte(k.thumbprint()))
	k.ID = base64.RawURLEncoding.EncodeToString(sum[:])
	return k, nil
}

// Algorithm returns RS256 or EdDSA.
func (k *Key) Algorithm() string {
	if _, ok := k.Public.(ed25519.PublicKey); ok {
		return "EdDSA"
	}
	return "RS256"
}

// Signs reports whether the key has a private half.
func (k *Key) Signs() bool { return k.private != nil }

// thumbprint returns the members of the JSON Web Key that RFC 7638 hashes, in its order.
func (k *Key) thumbprint() string {
	encode := base64.RawURLEncoding.EncodeToString
	if public, ok := k.Public.(ed25519.PublicKey); ok {
		return `{"crv":"Ed25519","kty":"OKP","x":"` + encode(public) + `"}`
	}
	public := k.Public.(*rsa.PublicKey)
	return `{"e":"` + encode(big.NewInt(int64(public.E)).Bytes()) + `","kty":"RSA","n":"` + encode(public.N.Bytes()) + `"}`
}

// JWK returns the public half as a JSON Web Key (RFC 7517).
func (k *Key) JWK() json.RawMessage {
	head := fmt.Sprintf(`{"kid":%q,"use":"sig","alg":%q,`, k.ID, k.Algorithm())
	return json.RawMessage(head + k.thumbprint()[1:])
}

// PKIX returns the public half.
func (k *Key) PKIX() ([]byte, error) { return x509.MarshalPKIXPublicKey(k.Public) }

// PKCS8 returns the private half, or nil if there is none.
func (k *Key) PKCS8() ([]byte, error) {
	if k.private == nil {
		return nil, nil
	}
	return x509.MarshalPKCS8PrivateKey(k.private)
}

// ParseKey parses the public half (PKIX) and the private half (PKCS #8). private may be nil.
func ParseKey(public, private []byte) (*Key, error) {
	if private == nil {
		pub, err := x509.ParsePKIXPublicKey(public)
		if err != nil {
			return nil, fmt.Errorf("read a public key: %w", err)
		}
		return newKey(pub, nil)
	}
	key, err := x509.ParsePKCS8PrivateKey(private)
	if err != nil {
		// The error of x509 could reveal parts of the key in logs.
		return nil, errors.New("read a private key: the data is damaged")
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, errors.New("read a private key: this type of key cannot sign")
	}
	return newKey(signer.Public(), signer)
}

// ParsePEM parses a key in PEM format: the private half, the public half, or both, which must
// belong together. RSA keys may be PKCS #1, PKCS #8 or PKIX. Ed25519 keys may be PKCS #8 or PKIX.
func ParsePEM(private, public []byte) (*Key, error) {
	var pub crypto.PublicKey
	if len(public) > 0 {
		var err error
		if pub, err = parsePublic(public); err != nil {
			return nil, fmt.Errorf("the public key for tokens: %w", err)
		}
		if len(private) == 0 {
			return newKey(pub, nil)
		}
	}
	signer, err := parsePrivate(private)
	if err != nil {
		return nil, fmt.Errorf("the private key for tokens: %w", err)
	}
	other, ok := signer.Public().(interface{ Equal(crypto.PublicKey) bool })
	if pub != nil && (!ok || !other.Equal(pub)) {
		return nil, errors.New("the private and the public key for tokens do not belong together")
	}
	return newKey(signer.Public(), signer)
}

func decodePEM(text []byte) (*pem.Block, error) {
	block, _ := pem.Decode(text)
	switch {
	case block != nil && (block.Type == "ENCRYPTED PRIVATE KEY" ||
		strings.Contains(block.Headers["Proc-Type"], "ENCRYPTED")):
		return nil, errors.New("it is encrypted; remove the password")
	case block != nil:
		return block, nil
	case strings.Contains(string(text), `\n`):
		return nil, errors.New(`it contains the two characters \n instead of line breaks`)
	}
	return nil, errors.New("it is not in PEM format, which begins with a line such as -----BEGIN PRIVATE KEY----- " +
		"and has real line breaks")
}

func parsePrivate(text []byte) (crypto.Signer, error) {
	block, err := decodePEM(text)
	if err != nil {
		return nil, err
	}
	var key any
	switch block.Type {
	case "RSA PRIVATE KEY":
		key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
	case "PRIVATE KEY":
		key, err = x509.ParsePKCS8PrivateKey(block.Bytes)
	default:
		return nil, fmt.Errorf("a %s is not a private RSA or Ed25519 key", block.Type)
	}
	signer, ok := key.(crypto.Signer)
	if err != nil || !ok {
		return nil, errors.New("it is damaged")
	}
	return signer, nil
}

func parsePublic(text []byte) (crypto.PublicKey, error) {
	block, err := decodePEM(text)
	if err != nil {
		return nil, err
	}
	var key crypto.PublicKey
	switch block.Type {
	case "RSA PUBLIC KEY":
		key, err = x509.ParsePKCS1PublicKey(block.Bytes)
	case "PUBLIC KEY":
		key, err = x509.ParsePKIXPublicKey(block.Bytes)
	default:
		return nil, fmt.Errorf("a %s is not a public key", block.Type)
	}
	if err != nil {
		return nil, errors.New("it is damaged")
	}
	return key, nil
}
