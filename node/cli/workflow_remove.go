package cli

import (
	"context"

	"github.com/spf13/cobra"

	"pytasks/node/client"
)

func (c *cli) workflowRemoveCommand() *cobra.Command {
	cmd := c.clientFlags(&cobra.Command{
		Use: "rm ID|NAME", SuggestFor: []string{"delete", "remove"},
		Short: "Delete a finished workflow",
		Long: `Delete a finished workflow now, with the results, logs and files of all its runs. Otherwise, the cluster
deletes it when it is older than --keep-finished, a day by default. A name means the newest workflow with that name.`,
		Example: `  pytasks workflow rm 01a282cb`,
		Args:    exactly("ID"),
	})
	cmd.RunE = c.withWorkflow(func(ctx context.Context, api *client.Client, id string) error {
		w, err := api.DeleteWorkflow(ctx, id)
		if err != nil {
			return err
		}
		return c.printEither(w.Raw, "%s %s\n", w.ID, w.Status)
	})
	return c.completeFirst(cmd, completeWorkflows)
}
