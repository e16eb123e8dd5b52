package cli

import (
	"context"

	"github.com/spf13/cobra"

	"pytasks/node/client"
)

func (c *cli) authorityCommand() *cobra.Command {
	show := &cobra.Command{Use: "show", Short: "Print the certificate of the authority as PEM"}
	rotate := &cobra.Command{
		Use:   "rotate",
		Short: "Replace the authority, and print the new certificate",
		Long: `Replace the authority after someone may have got its key. Change the cluster secret
first, because it protects that key.

Clients need the new certificate. Invitations stop working, and invited nodes
cannot connect again.`,
	}
	return group("authority", "Show and replace the cluster's own authority for TLS",
		c.printsPEM(show, (*client.Client).AuthorityPEM), c.printsPEM(rotate, (*client.Client).ReplaceAuthority))
}

// printsPEM makes a command print the result of a call.
func (c *cli) printsPEM(cmd *cobra.Command, call func(*client.Client, context.Context) ([]byte, error)) *cobra.Command {
	cmd.Args = exactly()
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, _ []string) error {
		text, err := call(api, ctx)
		if err == nil {
			_, err = c.out.Write(text)
		}
		return err
	})
	return c.clientFlags(cmd)
}
