package commands

import (
	"context"

	"github.com/spf13/cobra"

	"pytasks/node/client"
)

func (c *CLI) authorityCommand() *cobra.Command {
	show := &cobra.Command{Use: "show", Short: "Print its certificate as PEM"}
	c.clientCommand(show, nil, func(ctx context.Context, api *client.Client, _ []string) error {
		text, err := api.AuthorityPEM(ctx)
		if err != nil {
			return err
		}
		return c.PrintEither(map[string]string{"certificate": string(text)}, "%s", text)
	})
	return Group("authority", "Show the cluster's own authority for TLS", show)
}
