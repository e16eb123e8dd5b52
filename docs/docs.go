// Package docs has the page of the manual that the program prints.
package docs

import _ "embed"

// Agents is the text of `pytasks help agents`.
//
//go:embed agents.md
var Agents string
