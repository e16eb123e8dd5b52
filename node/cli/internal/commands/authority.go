package commands

import (
	"context"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
)

func (c *CLI) authorityCommand() *cobra.Command {
	show := c.ClientFlags(&cobra.Command{Use: "show", Short: "Print its certificate as PEM", Args: console.Exactly()})
	show.RunE = c.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
		text, err := api.AuthorityPEM(ctx)
		if err == nil {
			_, err = c.Out.Write(text)
		}
		return err
	})
	return Group("authority", "Show the cluster's own authority for TLS", show)
}
