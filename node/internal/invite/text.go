package invite

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"math/big"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"pytasks/node/config"
)

// An invitation is prefix and a number in base 62, which needs no quotes, and which a double click selects. The
// number's bytes are a header, the addresses, and a CRC-32 of both. An address is its length and its text, or
// packedAddr plus its length and the binary form of a netip.AddrPort.
const (
	prefix     = "pti1_"
	packedAddr = 0x80
	maxText    = 2048

	kindPermanent, kindTemporary = 1, 2 // not 0, because a number has no leading zeros
	idBytes, secretBytes         = 5, 16
)

type header struct {
	Kind      byte
	ID        [idBytes]byte
	Secret    [secretBytes]byte
	Authority [32]byte
	Expires   uint32 // in seconds since 1970
}

// anyInvitation also matches one of a later release, and one that has lost its beginning: no host has such a name.
var anyInvitation = regexp.MustCompile(`\bpti\d+_|^[\w\s]{64,}$`)

// IsInvitation reports whether a value of --join is meant as an invitation, and so must not be shown.
func IsInvitation(text string) bool { return anyInvitation.MatchString(text) }

// format returns the text of an invitation. It leaves out addresses of 128 bytes or more.
func format(i *config.Invitation) string {
	h := header{
		Kind: kindPermanent, Secret: [secretBytes]byte(i.Secret), Authority: i.Authority, Expires: uint32(i.Expires.Unix()),
	}
	if i.Temporary {
		h.Kind = kindTemporary
	}
	_, _ = hex.Decode(h.ID[:], []byte(i.ID))        // Issue has encoded it
	b, _ := binary.Append(nil, binary.BigEndian, h) // its size is fixed
	for _, addr := range i.Addrs {
		if ip, err := netip.ParseAddrPort(addr); err == nil && ip.Addr().Zone() == "" {
			packed, _ := ip.MarshalBinary() // never fails
			b = append(append(b, packedAddr|byte(len(packed))), packed...)
		} else if len(addr) < packedAddr {
			b = append(append(b, byte(len(addr))), addr...)
		}
	}
	return prefix + new(big.Int).SetBytes(binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))).Text(62)
}

var errDamaged = errors.New("the invitation is incomplete or has a typo; copy all of it again, from " + prefix +
	" to the end of the line")

// Parse reads an invitation. It ignores spaces and line breaks, which mail programs add. Its errors never contain
// the text.
func Parse(text string) (*config.Invitation, error) {
	digits, ok := strings.CutPrefix(strings.Join(strings.Fields(text), ""), prefix)
	if !ok && regexp.MustCompile(`^pti\d+_`).MatchString(text) {
		return nil, errors.New("the invitation is from a newer release; install the cluster's release of pytasks here")
	}
	number := new(big.Int)
	if ok = ok && len(digits) <= maxText; ok {
		_, ok = number.SetString(digits, 62)
	}
	if !ok {
		return nil, errDamaged
	}
	b := number.Bytes()
	end := len(b) - crc32.Size
	if end < 0 || binary.BigEndian.Uint32(b[end:]) != crc32.ChecksumIEEE(b[:end]) {
		return nil, errDamaged
	}
	var h header
	size, err := binary.Decode(b[:end], binary.BigEndian, &h)
	if err != nil {
		return nil, errDamaged
	}
	addrs := parseAddrs(b[size:end])
	if len(addrs) == 0 || !slices.Contains([]byte{kindPermanent, kindTemporary}, h.Kind) {
		return nil, errDamaged
	}
	return &config.Invitation{
		ID: hex.EncodeToString(h.ID[:]), Secret: h.Secret[:], Temporary: h.Kind == kindTemporary,
		Expires: time.Unix(int64(h.Expires), 0), Addrs: addrs, Authority: h.Authority,
	}, nil
}

// parseAddrs returns nil if the addresses are damaged.
func parseAddrs(b []byte) (addrs []string) {
	for len(b) > 0 {
		end := 1 + int(b[0]&^packedAddr)
		var ip netip.AddrPort
		switch {
		case end > len(b):
			return nil
		case b[0]&packedAddr == 0:
			addrs = append(addrs, string(b[1:end]))
		case ip.UnmarshalBinary(b[1:end]) == nil:
			addrs = append(addrs, ip.String())
		default:
			return nil
		}
		b = b[end:]
	}
	return addrs
}
