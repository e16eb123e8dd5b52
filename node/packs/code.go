package packs

import (
	"crypto/rand"
	"crypto/sha256"
	"debug/elf"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks"
)

// This file decides what counts as the code of a task (taskpacks.Spec.Code), apart from the digests
// that the package pytasks computes in _source/digests.py.

// codeDigits is the length of a digest of code.
const codeDigits = 16

// trustedDigest matches the digests of _source/digests.py. Those with 12 digits, which older nodes store, stay
// the same after some edits that change answers.
var trustedDigest = regexp.MustCompile(fmt.Sprintf("^[0-9a-f]{%d}$", codeDigits))

// completeCodes corrects the codes in the stored description of a release. It replaces digests that
// cannot be trusted with the release, and adds the versions of the packages: the same requirements
// may install other versions tomorrow.
func completeCodes(info *taskpacks.PackInfo, release string) {
	for _, spec := range info.Specs {
		if spec == nil {
			continue
		}
		if !trustedDigest.MatchString(spec.Code) {
			spec.Code = release
		}
		if len(info.Packages) > 0 {
			sum := sha256.Sum256([]byte(spec.Code + "\n" + strings.Join(info.Packages, "\n")))
			spec.Code = hex.EncodeToString(sum[:])[:codeDigits]
		}
	}
}

// WithProgramCode returns a copy of the packs that are compiled into this program, in which each func
// without a Code has one that changes with the program. The version of a pack is not enough, because
// authors forget to change it.
func WithProgramCode(compiled []taskpacks.Pack) []taskpacks.Pack {
	path, _ := os.Executable() // without a path, programDigest fails
	digest, err := programDigest(path)
	if err != nil { // the program may have changed, so each start counts as a change
		digest = rand.Text()
	}
	compiled = slices.Clone(compiled)
	for i := range compiled {
		p := &compiled[i]
		p.Funcs = slices.Clone(p.Funcs)
		for j := range p.Funcs {
			if p.Funcs[j].Code == "" {
				p.Funcs[j].Code = p.Version + "+" + digest
			}
		}
	}
	return compiled
}

// programDigest returns a digest of a program. If the linker has put a hash into the file, it reads
// only that.
func programDigest(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	var content io.Reader = file
	if program, err := elf.NewFile(file); err == nil {
		const minNote = 64 // bytes; a shorter note has an id that somebody chose with -buildid
		if note := program.Section(".note.go.buildid"); note != nil && note.Size >= minNote {
			content = note.Open()
		}
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, content); err != nil {
		return "", err
	}
	return hex.EncodeToString(sum.Sum(nil))[:codeDigits], nil
}
