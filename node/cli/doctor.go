package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/internal/doctor"
)

func (c *cli) doctorCommand() *cobra.Command {
	cfg := config.Default()
	var file string
	var names []string
	cmd := &cobra.Command{
		Use: "doctor",
		Long: `Check whether a node can work on this machine, and print each problem with its remedy.
The checks run small tasks in the real sandbox. The node may be running or stopped.

Run it as the node's user, with the node's options: it takes all flags, variables and files
of pytasks start. The exit status is 0 if the node can work, also if there are warnings.`,
		Example: `  pytasks doctor
  pytasks doctor --config pytasks.yaml --lookup db.example.com`,
		Args: console.Exactly(),
	}
	config.Bind(cmd.Flags(), &cfg)
	cmd.Flags().VisitAll(func(f *pflag.Flag) { f.Hidden = true }) // the help of start has them
	cmd.Flags().StringVar(&file, "config", "", "YAML file with the options of the node [$PYTASKS_CONFIG]")
	cmd.Flags().StringSliceVar(&names, "lookup", nil, "host names that tasks must be able to resolve")
	c.JSONFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var findings []doctor.Finding
		problems := 0
		report := func(f doctor.Finding) {
			if findings = append(findings, f); f.Status == doctor.Problem {
				problems++
			}
			if !c.JSON {
				c.printFinding(f)
			}
		}
		if err := c.loadNodeConfig(cmd.Flags(), &cfg, cmp.Or(file, c.Getenv("PYTASKS_CONFIG"))); err != nil {
			report(doctor.Finding{Check: "options", Status: doctor.Problem, Text: err.Error()})
		} else if err := doctor.Run(cmd.Context(), doctor.Config{
			Node: cfg, TokenDir: client.LocalTokenDir(c.Getenv), Lookup: names, Report: report,
		}); err != nil {
			return err
		}
		verdict := "\nA node can work on this machine.\n"
		if problems > 0 {
			verdict = "\n"
		}
		if err := c.PrintEither(map[string]any{"ok": problems == 0, "findings": findings}, "%s", verdict); err != nil {
			return err
		}
		if problems > 0 {
			return fmt.Errorf("found %s", console.Plural(problems, "problem"))
		}
		return nil
	}
	return cmd
}

// printFinding prints a finding in three columns, and its remedy below.
func (c *cli) printFinding(f doctor.Finding) {
	const statusWidth, checkWidth = 9, 16
	colour := map[doctor.Status]term.Style{
		doctor.OK: term.Green, doctor.Warning: term.Yellow, doctor.Problem: term.Red,
	}[f.Status]
	text := strings.TrimSpace(f.Text + "\n" + f.Remedy)
	indent := "\n" + strings.Repeat(" ", statusWidth+checkWidth)
	fmt.Fprintf(c.Out, "%s%-*s%s\n", c.Paint(colour, fmt.Sprintf("%-*s", statusWidth, f.Status)), checkWidth, f.Check,
		strings.ReplaceAll(term.PrintableLines(text), "\n", indent))
}
