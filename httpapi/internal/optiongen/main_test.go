package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestGeneratedFilesAreCurrent(t *testing.T) {
	read := func(name string) []byte {
		text, err := os.ReadFile(filepath.Join("../../..", name))
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	attributes := string(read(".gitattributes"))
	for _, output := range outputs {
		want, err := generate(output)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(read(output), want) {
			t.Errorf("%s is out of date; run `go generate ./httpapi/wire`", output)
		}
		if !strings.Contains(attributes, "\n"+output+" ") {
			t.Errorf(".gitattributes does not mark %s as generated", output)
		}
	}
}
