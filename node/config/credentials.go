package config

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"

	"pytasks/cluster/secret"
	"pytasks/node/internal/local"
	"pytasks/node/internal/options"
	"pytasks/taskpacks/textfile"
)

// Credentials are the secrets and keys of a node. They are never printed.
type Credentials struct {
	Secrets       []secret.Secret // cluster secrets that the node accepts; it uses the first one itself
	JWTPrivatePEM []byte          // signs tokens; nil means that the cluster creates a key
	JWTPublicPEM  []byte          // verifies tokens; nil means the public part of JWTPrivatePEM

	Invitation *Invitation // with which the node joins, or has joined; nil if there is none
	Invited    *Invited    // nil unless that invitation is temporary
}

// SecretFiles returns the reader for secrets and certificates, which takes them as any editor saves them.
func SecretFiles() secret.Files { return options.SecretFiles() }

// LoadCredentials reads the secrets and keys from the files in the options, or else from the
// environment.
func (c *Config) LoadCredentials(getenv func(string) string) (err error) {
	switch text := textfile.Trim(getenv("PYTASKS_SECRET")); {
	case c.SecretFile != "":
		if c.Secrets, err = SecretFiles().ReadSecrets(c.SecretFile); err != nil {
			return fmt.Errorf("--secret-file: %w", err)
		}
	case text != "":
		s, err := secret.Parse(text)
		if err != nil {
			return fmt.Errorf("PYTASKS_SECRET: %w", err)
		}
		c.Secrets = []secret.Secret{s}
	}
	if c.JWTPrivatePEM, err = readKey("--jwt-private-key", c.JWTPrivateKey, getenv("JWT_PRIVATE_PEM"), true); err != nil {
		return err
	}
	c.JWTPublicPEM, err = readKey("--jwt-public-key", c.JWTPublicKey, getenv("JWT_PUBLIC_PEM"), false)
	return err
}

// readKey returns the key in a file, or else the text from the environment, which can be empty.
func readKey(flag, file, text string, private bool) ([]byte, error) {
	if file == "" {
		return bytes.TrimSpace(textfile.DecodeASCII([]byte(text))), nil
	}
	if private {
		if err := CheckPrivate(file); err != nil {
			return nil, fmt.Errorf("%s: %w", flag, err)
		}
	}
	pem, err := textfile.ReadASCII(file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", flag, err)
	}
	return pem, nil
}

// CheckPrivate returns an error if other users can read a file or a folder.
func CheckPrivate(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if mode := info.Mode().Perm(); !secret.IsPrivate(info) {
		want := fs.FileMode(0o600)
		if info.IsDir() {
			want = 0o700
		}
		return fmt.Errorf("other users can read %s, which contains secrets (mode %04o); run: chmod %04o %[1]s",
			path, mode, want)
	}
	return nil
}

// MakeOwnDir creates a folder that only this user can access. If it exists, it must pass CheckOwnDir.
func MakeOwnDir(dir string) error { return local.MakeOwnDir(dir) }

// CheckOwnDir returns an error for a folder that other users can access or may have created.
func CheckOwnDir(dir string) error { return local.CheckOwnDir(dir) }
