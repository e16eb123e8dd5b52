package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks/textfile"
)

// maxPasswordFile limits a file with a password, in bytes.
const maxPasswordFile = 64 << 10

// readText returns the text of a file, or of standard input for -, as UTF-8.
func readText(file string, stdin io.Reader) ([]byte, error) {
	if file == "-" {
		return textfile.ReadAll(stdin, nameOfText(file))
	}
	return textfile.Read(file)
}

// nameOfText returns what messages call the file of readText.
func nameOfText(file string) string {
	if file == "-" {
		return "standard input"
	}
	return file
}

// getenv is os.Getenv without the carriage return that a file of variables from Windows leaves at the
// end of each value. It stays if a path with that name exists: a node may have made its data directory there.
func getenv(name string) string {
	value := os.Getenv(name)
	trimmed, found := strings.CutSuffix(value, "\r")
	if found {
		if _, err := os.Lstat(value); err == nil {
			return value
		}
	}
	return trimmed
}

func withoutLineEnd(text string) string {
	return strings.TrimSuffix(strings.TrimSuffix(text, "\n"), "\r")
}

func isJSONFile(path string) bool { return strings.EqualFold(filepath.Ext(path), ".json") }

// looksLikeJSON reports whether a text begins like a list or an object.
func looksLikeJSON(text string) bool { return strings.IndexAny(strings.TrimSpace(text), "[{") == 0 }

// password reads a password from a file, or from the terminal if file is empty.
func (c *cli) password(file string) (string, error) {
	passwords, err := c.passwords(file)
	if err != nil {
		return "", err
	}
	return passwords[0], nil
}

// passwords is password for logging in. It adds other readings of the file to try: without spaces
// around the password, as the Python client reads it, and with the UTF-8 byte order mark, which older
// command lines made a part of the password.
func (c *cli) passwords(file string) ([]string, error) {
	data, err := c.readPassword(file)
	if err != nil {
		return nil, err
	}
	from := "the password"
	if file != "" {
		from += " in " + nameOfText(file)
	}
	text, err := textfile.Decode(data)
	if err != nil {
		return nil, usagef("%s: %w", from, err)
	}
	password := strings.TrimRight(string(text), "\r\n")
	if file == "-" {
		password, _, _ = strings.Cut(password, "\n")
		password = strings.TrimRight(password, "\r")
	}
	if password == "" {
		return nil, usagef("%s is empty", from)
	}
	passwords := []string{password}
	if trimmed := strings.TrimSpace(password); trimmed != password && trimmed != "" {
		passwords = append(passwords, trimmed)
	}
	if bytes.HasPrefix(data, []byte(textfile.Mark)) {
		passwords = append(passwords, strings.TrimRight(string(data), "\r\n"))
	}
	return passwords, nil
}

// readPassword returns the bytes of a password. Of standard input, it waits only for the first line.
func (c *cli) readPassword(file string) (data []byte, err error) {
	switch file {
	case "":
		var asked bool
		if data, asked, err = c.askHidden("Password: "); !asked {
			return nil, usagef("cannot ask for the password without a terminal; " +
				"use --password-file FILE, or - for standard input")
		}
	case "-":
		in := bufio.NewReader(io.LimitReader(c.in, maxPasswordFile+1))
		data, err = in.ReadBytes('\n')
		if bytes.IndexByte(data, 0) >= 0 || textfile.IsWide(data) { // in UTF-16, a line does not end at that byte
			data, err = io.ReadAll(io.MultiReader(bytes.NewReader(data), in))
		}
	default:
		var f *os.File
		if f, err = os.Open(file); err == nil {
			defer f.Close()
			data, err = io.ReadAll(io.LimitReader(f, maxPasswordFile+1))
		}
	}
	switch {
	case err != nil && err != io.EOF:
		return nil, fmt.Errorf("read the password: %w", err)
	case len(data) > maxPasswordFile:
		return nil, usagef("%s is no password: it is larger than %d KiB", nameOfText(file), maxPasswordFile>>10)
	}
	return data, nil
}

// login returns a token for the first of the passwords that the cluster accepts.
func login(ctx context.Context, api *client.Client, user string, passwords []string) (token string, err error) {
	for _, password := range passwords {
		token, err = api.Login(ctx, user, password)
		if refused, ok := errors.AsType[*client.APIError](err); !ok || refused.Status != http.StatusUnauthorized {
			break
		}
	}
	return token, err
}

// askHidden asks for a text on the terminal without showing it. asked is false without a terminal.
func (c *cli) askHidden(prompt string) (text []byte, asked bool, err error) {
	terminal := term.Of(c.in)
	if terminal == nil {
		return nil, false, nil
	}
	fmt.Fprint(c.err, prompt)
	text, err = term.ReadHidden(terminal)
	fmt.Fprintln(c.err)
	return text, true, err
}
