// Package secretfiles defines which files hold passwords and keys. `make generate` copies its table into the Python
// client, so that a folder, a package, a command and a pack agree about a file.
package secretfiles

import (
	"io"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

// Names are patterns for the name of a file or folder, with spaces between them. They have * and [], and ignore case.
type Names string

// The table. Each row includes the one above it. The less the user has asked for a file, the later the row that counts.
const (
	// Variables are files with environment variables. Applications leave them out.
	Variables Names = ".env* *.env"
	// Secret files stay out of a caller's folder. A pack may need one, so it gets a warning instead.
	Secret = Variables + " .netrc _netrc .pgpass .my.cnf .pypirc .npmrc .git-credentials .htpasswd .s3cfg .cdsapirc" +
		" .ssh .aws .azure .gnupg .kube .docker .secrets id_rsa* id_dsa* id_ecdsa* id_ed25519*" +
		" *.pem *.key *.p12 *.pfx *.jks *.keytab *.kdbx *.ppk *.secret *.tfstate" +
		" credentials credentials.json secrets.json secrets.toml secrets.yaml secrets.yml token.json kaggle.json" +
		" client_secret*.json service[-_]account*.json stored_tokens"
	// Likely secrets do not go along with a Python package, whose files pytasks chooses.
	Likely = Secret + " *secret* *credential* *password* token"
	// Possible secrets do not go along only because the script of a command mentions them.
	Possible = Likely + " .* *passw* *token* *key *key.* *keys.*"

	// Examples show the form of a file with variables. They are not secret.
	Examples Names = ".env*.example .env*.sample .env*.template .env*.dist"

	// Content matches the first ContentSize bytes of a secret with any name: a private key, or a token of Hugging Face.
	Content     = `-----BEGIN [A-Z ]*PRIVATE KEY|hf_[\w.-]{20,}\s*$`
	ContentSize = 256
)

var content = regexp.MustCompile(`^(?:` + Content + `)`)

// Match reports whether a pattern matches a name.
func (n Names) Match(name string) bool {
	name = strings.ToLower(name)
	for pattern := range strings.FieldsSeq(string(n)) {
		if matches, _ := path.Match(pattern, name); matches {
			return true
		}
	}
	return false
}

// MatchPath reports whether a pattern matches a file or a folder around it, unless that is one of the Examples.
func (n Names) MatchPath(file string) bool {
	return slices.ContainsFunc(strings.Split(file, "/"), func(name string) bool { return n.Match(name) && !Examples.Match(name) })
}

// HasContent reports whether a regular file begins like a secret.
func HasContent(files fs.FS, name string) bool {
	file, err := files.Open(name)
	if err != nil {
		return false // then it goes nowhere
	}
	defer file.Close()
	start, _ := io.ReadAll(io.LimitReader(file, ContentSize))
	return content.Match(start)
}
