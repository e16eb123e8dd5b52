package cli

import (
	"context"

	"github.com/spf13/cobra"

	"pytasks/node/client"
)

func (c *cli) authorityCommand() *cobra.Command {
	show := c.clientFlags(&cobra.Command{Use: "show", Short: "Print its certificate as PEM", Args: exactly()})
	show.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		text, err := api.AuthorityPEM(ctx)
		if err == nil {
			_, err = c.out.Write(text)
		}
		return err
	})
	return group("authority", "Show the cluster's own authority for TLS", show)
}
