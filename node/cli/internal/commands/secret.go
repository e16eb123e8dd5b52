package commands

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/cluster/secret"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/node/internal/local"
	"pytasks/node/internal/options"
)

const (
	// rotatePause is how often `secret rotate` checks the progress.
	rotatePause = 500 * time.Millisecond
	// rotationPhases is the number of phases of a rotation.
	rotationPhases = 2
)

func (c *CLI) secretCommand() *cobra.Command {
	return Group("secret", "Create, show and rotate the cluster secret",
		c.secretNewCommand(),
		c.ofNode("secret show", "Print the secret that a node on this machine uses"),
		c.secretRotateCommand())
}

func (c *CLI) secretNewCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "new [FILE]",
		Short: "Create a cluster secret",
		Long: `Create a cluster secret. Print it, or write it to a new file that only you can read.

If a cluster spans several machines, all its nodes need the same secret. They use it to encrypt their
traffic and to keep other machines out. Anyone who has the secret controls the cluster.`,
		Example: `  pytasks secret new cluster.secret
  pytasks start --secret-file cluster.secret --gossip 192.0.2.1:7946 --cluster 192.0.2.1:7947`,
		Args: cobra.MaximumNArgs(1),
	}
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		text := secret.New().Text() + "\n"
		if len(args) == 0 {
			_, err := fmt.Fprint(c.Out, text)
			return err
		}
		f, err := local.CreatePrivate(args[0]) // never overwrites another secret
		if err != nil {
			return fmt.Errorf("write the secret: %w", err)
		}
		_, err = f.WriteString(text)
		return errors.Join(err, f.Sync(), f.Close())
	}
	return cmd
}

func (c *CLI) secretRotateCommand() *cobra.Command {
	var file string
	var noWait bool
	cmd := c.ClientFlags(&cobra.Command{
		Use:   "rotate",
		Short: "Replace the secret of a running cluster",
		Long: `Replace the secret of a running cluster. The cluster keeps working: nodes accept both secrets
until all of them have switched. Afterwards, put the new secret into the configuration of all
nodes.

The new secret is sent to the nodes encrypted with the old one. If the old secret may have
leaked, this is not enough: see docs/operate/access.md.`,
		Example: `  pytasks secret new new.secret
  pytasks secret rotate --secret-file new.secret`,
		Args: console.Exactly(),
	})
	cmd.Flags().StringVar(&file, "secret-file", "", "file with the new secret (default: create one, and print it)")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "do not wait until all nodes use the new secret")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		next := secret.New()
		if file != "" {
			all, err := options.SecretFiles().ReadSecrets(file)
			if err != nil {
				return &console.UsageError{Err: fmt.Errorf("--secret-file: %w", err)}
			}
			next = all[0]
		}
		api, err := c.Client()
		if err != nil {
			return err
		}
		err = api.RotateSecret(cmd.Context(), next.Text())
		var answer *client.APIError
		refused := errors.As(err, &answer) && answer.Code != "unknown"
		// Print the secret unless the cluster refused it. If only the answer was lost, the cluster
		// may already be using it.
		if file == "" && !refused {
			both := map[string]string{"id": next.ID(), "secret": next.Text()}
			err = errors.Join(err, c.PrintEither(both, "%s\n", next.Text()))
		} else {
			err = c.printDone(err, "id", next.ID())
		}
		if err != nil || noWait {
			return err
		}
		return c.awaitRotation(cmd.Context(), api, next.ID())
	}
	return cmd
}

// awaitRotation waits until all nodes use the new secret, and shows which ones are missing.
func (c *CLI) awaitRotation(ctx context.Context, api *client.Client, id string) error {
	b := c.ProgressBar("waiting for the nodes")
	defer b.Close()
	errs := b.Above(c.Err)
	shown := ""
	for {
		r, err := api.Rotation(ctx)
		if err != nil {
			return err
		}
		if r.Phase == 0 {
			_, err := fmt.Fprintf(errs, "all nodes use the new secret %s\n", id)
			return err
		}
		if nodes := strings.Join(r.WaitsFor, ", "); nodes != "" && nodes != shown {
			if b == nil {
				fmt.Fprintf(errs, "waiting for %s\n", nodes)
			}
			b.Update(float64(r.Phase-1)/rotationPhases, "waiting for "+nodes)
			shown = nodes
		}
		if err := client.Pause(ctx, rotatePause); err != nil {
			return err
		}
	}
}
