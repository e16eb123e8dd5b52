package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/client"
	"pytasks/taskpacks"
)

func (c *cli) envCommand() *cobra.Command {
	return group("env", "Set API keys and other environment variables for tasks",
		c.envSetCommand(), c.envImportCommand(), c.envListCommand(), c.envRemoveCommand())
}

func (c *cli) envSetCommand() *cobra.Command {
	var packs []string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "set NAME --pack PACK",
		Short: "Set an environment variable for the tasks of a pack",
		Long: `Set an environment variable for the tasks of a pack. The command asks for the value, or
reads it from standard input. Nobody can read the value back, except the tasks that declare the
variable as a secret, and all tasks of an application.

The next attempt of a task gets the new value. You need not install the pack again.`,
		Example: `  pytasks env set OPENAI_API_KEY --pack stats
  pytasks env set TLS_KEY --pack stats --pack mail < key.pem
  pytasks env set HTTPS_PROXY --pack '*'`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 || len(args) == 1 && strings.Contains(args[0], "=") {
				// Do not repeat the arguments, because one of them is probably a secret.
				return usagef("%s takes only the name of the variable; it asks for the value, or reads it from standard input",
					cmd.CommandPath())
			}
			return exactly("NAME")(cmd, args)
		},
	})
	cmd.Flags().StringSliceVar(&packs, "pack", nil,
		"pack whose tasks may use the variable, or '*' for all packs; can be repeated")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		if len(packs) == 0 {
			return usagef("%s needs --pack PACK, or --pack '*' for all packs", cmd.CommandPath())
		}
		value, err := c.readValue(args[0])
		if err != nil {
			return err
		}
		for _, pack := range packs {
			if err := api.SetEnv(ctx, args[0], pack, value); err != nil {
				return fmt.Errorf("set %s for the pack %s: %w", args[0], pack, err)
			}
			if pack == fsm.AllPacks {
				continue
			}
			if _, _, err := api.Pack(ctx, pack); isNotFound(err) { // only a warning, because people may install it later
				fmt.Fprintf(c.err, "warning: there is no pack %s yet; if this is a typo, run `pytasks env rm %s --pack %[1]s`\n",
					pack, args[0])
			}
		}
		if len(value) < taskpacks.MinMaskedSecret {
			fmt.Fprintf(c.err, "warning: the value has fewer than %d characters, so the logs of tasks do not hide it\n",
				taskpacks.MinMaskedSecret)
		}
		return nil
	})
	return cmd
}

// readValue asks for the value of a variable on the terminal. Without a terminal, it reads all of
// standard input, because a value may have several lines.
func (c *cli) readValue(name string) (string, error) {
	text, asked, err := c.askHidden("Value of " + name + ": ")
	if !asked {
		text, err = readText("-", c.in)
	}
	if err != nil {
		return "", fmt.Errorf("read the value: %w", err)
	}
	return withoutLineEnd(string(text)), nil
}

func (c *cli) envListCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use:   "ls",
		Short: "List the environment variables for tasks, without their values",
		Args:  exactly(),
	})
	cmd.RunE = listRun(c, (*client.Client).Env, []string{"NAME", "PACK", "CHANGED", "BY"},
		func(v httpapi.EnvView) []string {
			return []string{v.Name, v.Pack, v.ChangedAt.Local().Format(time.DateTime), v.ChangedBy}
		})
	return cmd
}

func (c *cli) envRemoveCommand() *cobra.Command {
	var pack string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "rm NAME",
		Short: "Remove an environment variable for tasks",
		Example: `  pytasks env rm OPENAI_API_KEY
  pytasks env rm OPENAI_API_KEY --pack stats`,
		Args: exactly("NAME"),
	})
	cmd.Flags().StringVar(&pack, "pack", "", "remove it only for this pack (default: for all packs)")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		return api.RemoveEnv(ctx, args[0], pack)
	})
	return c.completeFirst(cmd, completeEnv)
}

// warnAboutSecrets warns if the tasks of a pack need secrets that are not set.
func (c *cli) warnAboutSecrets(ctx context.Context, api *client.Client, p *httpapi.PackView) {
	var needed []string
	for _, t := range p.Tasks {
		needed = append(needed, t.Secrets...)
	}
	if needed == nil {
		return
	}
	variables, _, err := api.Env(ctx)
	if err != nil {
		return // the pack is installed, and its tasks will say what is missing
	}
	slices.Sort(needed)
	for _, name := range slices.Compact(needed) {
		isSet := func(v httpapi.EnvView) bool { return v.Name == name && (v.Pack == p.Name || v.Pack == fsm.AllPacks) }
		if !slices.ContainsFunc(variables, isSet) {
			fmt.Fprintf(c.err, "warning: tasks of this pack need the secret %s: run `pytasks env set %[1]s --pack %s`\n",
				name, p.Name)
		}
	}
}
