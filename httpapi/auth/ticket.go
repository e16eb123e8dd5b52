package auth

import (
	"encoding/base64"
	"fmt"
	"slices"
	"strings"

	"github.com/golang-jwt/jwt/v5"
)

// ticketPrefix begins every ticket, and is signed with it. No JWT can begin like that, so no program that trusts
// these keys can be made to take a ticket for a token.
const ticketPrefix = "ptt_"

// SignTicket returns a payload and its signature, as a text that needs no quoting in a URL. The error is ErrNoKeys
// if the set cannot sign yet, and ErrCannotSign if it never can.
func (s *KeySet) SignTicket(payload []byte) (string, error) {
	if len(s.keys) == 0 || !s.keys[0].Signs() {
		if s.rules.External {
			return "", ErrCannotSign
		}
		return "", ErrNoKeys
	}
	key, signed := s.keys[0], ticketPrefix+base64.RawURLEncoding.EncodeToString(payload)
	signature, err := jwt.GetSigningMethod(key.Algorithm()).Sign(signed, key.private)
	if err != nil {
		return "", fmt.Errorf("sign a ticket: %w", err)
	}
	return signed + "." + base64.RawURLEncoding.EncodeToString(signature), nil
}

// VerifyTicket returns the payload of a ticket, and the id of the key that has signed it. The error is ErrMalformed,
// or ErrKey if no key of the set has signed it.
func (s *KeySet) VerifyTicket(ticket string) (payload []byte, keyID string, err error) {
	signed, last, _ := strings.Cut(ticket, ".")
	encoded, isTicket := strings.CutPrefix(signed, ticketPrefix)
	signature, err := base64.RawURLEncoding.Strict().DecodeString(last)
	if err != nil || !isTicket {
		return nil, "", ErrMalformed
	}
	for _, key := range s.keys {
		if jwt.GetSigningMethod(key.Algorithm()).Verify(signed, signature, key.Public) == nil {
			payload, err = base64.RawURLEncoding.DecodeString(encoded)
			return payload, key.ID, err
		}
	}
	return nil, "", ErrKey
}

// HasKey reports whether the key with this id still verifies.
func (s *KeySet) HasKey(id string) bool {
	return slices.ContainsFunc(s.keys, func(k *Key) bool { return k.ID == id })
}
