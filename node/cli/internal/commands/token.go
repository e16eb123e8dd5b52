package commands

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/local"
	"pytasks/taskpacks/textfile"
)

func (c *CLI) tokenCommand() *cobra.Command {
	var user, file string
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Print an API token",
		Long: `Print an API token. With --user or --password-file, log in as that user. Otherwise,
print what the other commands use by default: this machine's key for a remembered cluster, or the token of the node
that you run on this machine.

The first user of a cluster is ` + local.FirstUser + `. The password is in the file ` + local.PasswordFile + `
in the data directory of the first leader.`,
		Example: `  export PYTASKS_TOKEN=$(pytasks token --user bob)
  curl -H "Authorization: Bearer $(pytasks token)" http://127.0.0.1:8080/users`,
	}
	cmd.Flags().StringVar(&user, "user", local.FirstUser, "user to log in as")
	passwordFlag(cmd, &file)
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		if file == "" && !cmd.Flags().Changed("user") {
			// Do not use PYTASKS_TOKEN. People run this command when that token no longer works.
			token := ""
			if cluster := api.Remembered(); cluster != nil {
				token = cluster.Key
			} else {
				token = api.FindToken(ctx, api.Addrs[0])
			}
			if token != "" {
				return c.PrintEither(map[string]string{"token": token}, "%s\n", token)
			}
		}
		passwords, err := c.passwords(file)
		if errors.Is(err, fs.ErrNotExist) && user == local.FirstUser {
			return fmt.Errorf("%w. One of the nodes has logged \"created the first user of this cluster\" "+
				"with the path of the file; run this command on its machine", err)
		}
		if err != nil {
			return err
		}
		token, err := login(ctx, api, user, passwords)
		if err != nil {
			return err
		}
		return c.PrintEither(map[string]string{"token": token}, "%s\n", token)
	})
}

func (c *CLI) keysCommand() *cobra.Command {
	return Group("keys", "List and rotate the keys that sign tokens", c.keysListCommand(), c.keysRotateCommand())
}

func (c *CLI) keysListCommand() *cobra.Command {
	return listCommand(c, "List the keys", (*client.Client).Keys, []string{"ID", "ALGORITHM", "CREATED", "USE"},
		func(t *term.Table, k wire.Key) {
			created, use := "", "verifies tokens"
			if k.CreatedAt != nil {
				created = k.CreatedAt.Local().Format(time.DateTime)
			}
			switch {
			case k.Signs:
				use = "signs tokens"
			case k.VerifyUntil != nil:
				use += " until " + k.VerifyUntil.Local().Format(time.DateTime)
			}
			t.Row(k.ID, k.Algorithm, created, use)
		})
}

func (c *CLI) keysRotateCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Sign tokens with a new key",
		Long: `Create a new key that signs all new tokens. Existing tokens stay valid until they
expire.`,
	}
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		return c.printDone(api.RotateKeys(ctx), "rotated", true)
	})
}

// maxPasswordFile limits a file with a password, in bytes.
const maxPasswordFile = 64 << 10

// password reads a password from a file, or from the terminal if file is empty.
func (c *CLI) password(file string) (string, error) {
	passwords, err := c.passwords(file)
	if err != nil {
		return "", err
	}
	return passwords[0], nil
}

// passwords is password for logging in. It adds other readings of the file to try: without spaces
// around the password, as the Python client reads it, and with the UTF-8 byte order mark, which older
// command lines made a part of the password.
func (c *CLI) passwords(file string) ([]string, error) {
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
		return nil, console.Usagef("%s: %w", from, err)
	}
	password := strings.TrimRight(string(text), "\r\n")
	if file == "-" {
		password, _, _ = strings.Cut(password, "\n")
		password = strings.TrimRight(password, "\r")
	}
	if password == "" {
		return nil, console.Usagef("%s is empty", from)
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
func (c *CLI) readPassword(file string) (data []byte, err error) {
	switch file {
	case "":
		var asked bool
		if data, asked, err = c.askHidden("Password: "); !asked {
			return nil, console.Usagef("cannot ask for the password without a terminal; " +
				"use --password-file FILE, or - for standard input")
		}
	case "-":
		in := bufio.NewReader(io.LimitReader(c.In, maxPasswordFile+1))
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
		return nil, console.Usagef("%s is no password: it is larger than %d KiB", nameOfText(file), maxPasswordFile>>10)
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

func passwordFlag(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVar(file, "password-file", "", "file with the password, or - for standard input")
}

func (c *CLI) apiKeyCommand() *cobra.Command {
	return Group("apikey", "Manage the keys with which programs sign in",
		c.apiKeyAddCommand(), c.apiKeyListCommand(), c.apiKeyRemoveCommand())
}

func (c *CLI) apiKeyAddCommand() *cobra.Command {
	var key wire.NewAPIKey
	var expires string
	cmd := &cobra.Command{
		Use:   "add NAME",
		Short: "Create an API key and print it",
		Long: `Create an API key and print it. You cannot read it again. Programs send it like a token, for example
from PYTASKS_TOKEN.

The key acts as its user, with the rights that the user has now. --scopes and --allow give it fewer.
A key with any right to tasks can cancel those of its user, unless it is --read-only.`,
		Example: `  pytasks apikey add production --for web --allow 'shop.*'
  pytasks apikey add viewer --read-only
  pytasks apikey add prometheus --scopes metrics:read --expires 365d`,
	}
	cmd.Flags().StringVar(&key.User, "for", "", "the user as whom the key acts (default: you)")
	cmd.Flags().StringSliceVar(&key.Scopes, "scopes", nil, "scopes of the key, separated by commas")
	cmd.Flags().StringSliceVar(&key.AllowedTasks, "allow", nil, "tasks that the key may run, separated by commas")
	cmd.Flags().BoolVar(&key.ReadOnly, "read-only", false, "the key can read tasks, but change nothing")
	cmd.Flags().StringVar(&expires, "expires", "", "how long the key works, such as 90d (default: until you revoke it)")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		key.Name = args[0]
		isLimited := cmd.Flags().Changed("scopes") || cmd.Flags().Changed("allow")
		if isLimited && len(key.Scopes)+len(key.AllowedTasks) == 0 {
			return fmt.Errorf("--scopes and --allow are empty; leave them out to give the key all rights of its user")
		}
		if cmd.Flags().Changed("expires") {
			key.Expires, _ = json.Marshal(expires) // cannot fail for a string
		}
		added, raw, err := api.AddAPIKey(ctx, key)
		if err != nil {
			return err
		}
		return c.PrintEither(raw, "%s\n", added.Key)
	})
}

func (c *CLI) apiKeyListCommand() *cobra.Command {
	return listCommand(c, "List the API keys, with their last use", (*client.Client).APIKeys,
		[]string{"NAME", "USER", "SCOPES", "TASKS", "EXPIRES", "LAST USED"},
		func(t *term.Table, k wire.APIKey) {
			if k.ReadOnly {
				k.Scopes = append(k.Scopes, "read-only")
			}
			t.Row(k.Name, k.User, strings.Join(k.Scopes, ","), strings.Join(k.AllowedTasks, ","),
				cmp.Or(localTime(k.ExpiresAt), "never"), cmp.Or(localTime(k.LastUsedAt), "never"))
		})
}

func (c *CLI) apiKeyRemoveCommand() *cobra.Command {
	var user string
	cmd := &cobra.Command{
		Use:   "rm NAME",
		Short: "Revoke an API key",
		Long: `Revoke an API key. Its open requests end within a second, and the schedules, webhooks and
invitations that were made with it stop. Tasks that it has submitted still run.`,
		Example: `  pytasks apikey rm production --for web`,
	}
	cmd.Flags().StringVar(&user, "for", "", "the user of the key, if several have one with this name")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		revoke := func(user string) error {
			revoked, raw, err := api.RevokeAPIKeyWithReport(ctx, user, args[0])
			if err != nil {
				return err
			}
			return c.PrintEither(raw, "%s", revoked.Message)
		}
		if user != "" {
			return revoke(user)
		}
		keys, _, err := api.APIKeys(ctx)
		if err != nil {
			return err
		}
		switch keys = slices.DeleteFunc(keys, func(k wire.APIKey) bool { return k.Name != args[0] }); len(keys) {
		case 0:
			return fmt.Errorf(`there is no API key %q; "pytasks apikey ls" lists the keys`, args[0])
		case 1:
			return revoke(keys[0].User)
		}
		return fmt.Errorf("%d users have an API key %q; choose one, as in --for %s", len(keys), args[0], keys[0].User)
	})
}
