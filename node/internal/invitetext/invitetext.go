// Package invitetext writes and reads the text of an invitation. Nodes and the command line both need it.
package invitetext

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"math/big"
	"regexp"
	"strings"
	"time"
)

// An invitation is Prefix and a number in base 62, which needs no quotes, and which a double click selects. The
// number's bytes are a header, the addresses with commas between them, and a CRC-32 of both.
const (
	Prefix  = "pti1_"
	maxText = 2048

	IDBytes, SecretBytes = 5, 16
)

// Invitation is what `pytasks invite` prints.
type Invitation struct {
	ID        string
	Secret    []byte
	Temporary bool
	Expires   time.Time
	Addrs     []string // of the cluster ports of nodes with the log
	Authority [32]byte // SHA-256 of the public key of the cluster's authority

	// These replace the options --http and --require-tls if the cluster turns out to require TLS, unless they are zero.
	SecureHTTP string
	RequireTLS bool
}

type header struct {
	One       byte // always 1, because a number has no leading zeros
	Temporary bool
	ID        [IDBytes]byte
	Secret    [SecretBytes]byte
	Authority [32]byte
	Expires   uint32 // in seconds since 1970
}

// anyInvitation also matches one that has lost its beginning: no host has such a name.
var anyInvitation = regexp.MustCompile(Prefix + `|^ptl1_|^[\w\s]{64,}$`)

// IsInvitation reports whether a value of --join is meant as an invitation, and so must not be shown.
func IsInvitation(text string) bool { return anyInvitation.MatchString(text) }

// Format returns the text of an invitation.
func Format(i *Invitation) string {
	h := header{1, i.Temporary, [IDBytes]byte{}, [SecretBytes]byte(i.Secret), i.Authority, uint32(i.Expires.Unix())}
	_, _ = hex.Decode(h.ID[:], []byte(i.ID))        // Issue has encoded it
	b, _ := binary.Append(nil, binary.BigEndian, h) // its size is fixed
	b = append(b, strings.Join(i.Addrs, ",")...)
	return Prefix + new(big.Int).SetBytes(binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))).Text(62)
}

// ErrDamaged means that a text is no whole invitation.
var ErrDamaged = errors.New("the invitation is incomplete or has a typo; copy all of it again, from " + Prefix +
	" to the end of the line")

// Parse reads an invitation. It ignores spaces and line breaks, which mail programs add. Its errors never contain
// the text.
func Parse(text string) (*Invitation, error) {
	if strings.HasPrefix(text, "ptl1_") {
		return nil, errors.New("this line is for a person; pass it to `pytasks login`")
	}
	digits, ok := strings.CutPrefix(strings.Join(strings.Fields(text), ""), Prefix)
	number := new(big.Int)
	if ok = ok && len(digits) <= maxText; ok {
		_, ok = number.SetString(digits, 62)
	}
	b := number.Bytes()
	var h header
	start, err := binary.Decode(b, binary.BigEndian, &h)
	end := len(b) - crc32.Size
	if !ok || err != nil || end <= start || binary.BigEndian.Uint32(b[end:]) != crc32.ChecksumIEEE(b[:end]) {
		return nil, ErrDamaged
	}
	return &Invitation{
		ID: hex.EncodeToString(h.ID[:]), Secret: h.Secret[:], Temporary: h.Temporary, Authority: h.Authority,
		Expires: time.Unix(int64(h.Expires), 0), Addrs: strings.Split(string(b[start:end]), ","),
	}, nil
}

// Via returns an invitation whose node connects to addr, such as the end of a tunnel.
func Via(text, addr string) (string, error) {
	i, err := Parse(text)
	if err != nil {
		return "", err
	}
	i.Addrs = []string{addr}
	return Format(i), nil
}
