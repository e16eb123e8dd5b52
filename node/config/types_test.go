package config

import (
	"flag"
	"fmt"
	"go/format"
	"os"
	"testing"
)

var update = flag.Bool("update", false, "write the types of the options for package options")

// TestOptionTypes: the client's commands know the name and the type of each option.
func TestOptionTypes(t *testing.T) {
	const file = "../internal/options/types.go"
	text := `// Code generated from config.Options by make generate. DO NOT EDIT.

package options

// types returns the type of each option, as its flag names it.
func types() map[string]string {
return map[string]string{
`
	for _, o := range Options(&Config{}) {
		text += fmt.Sprintf("%q: %q,\n", o.Name, (&setting{ptr: o.Field}).Type())
	}
	want, err := format.Source([]byte(text + "}\n}\n"))
	if err == nil && *update {
		err = os.WriteFile(file, want, 0o644)
	}
	if got, _ := os.ReadFile(file); err != nil || string(got) != string(want) {
		t.Errorf("%s is out of date (%v); run make generate", file, err)
	}
}
