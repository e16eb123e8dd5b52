package commands

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/docs"
	"pytasks/node/cli/internal/term"
)

// maxHelpWidth limits the width of help texts on wide terminals, because long lines are hard to read.
const maxHelpWidth = 100

const mainFilters = "status type tag run since addr json "

// shortHelp has the subcommands and flags that --help shows, for each command with a long list of them. Only
// --help-all shows the others.
var shortHelp = map[string]string{
	"pytasks": "up down dev start spread submit runs exec call task dashboard var pack cluster node invite login version",
	"pytasks start": "name data-dir http gossip cluster advertise join bootstrap-expect secret-file temporary idle-exit " +
		"cpus memory gpus label task-read task-write python config print-config",
	"pytasks dev":           "http cpus memory gpus python anonymous isolation task-read task-write",
	"pytasks up":            "name cpus memory shared set ssh-option yes",
	"pytasks spread":        "workers run cpu memory gpu where timeout env folder data shared environment addr",
	"pytasks submit":        "run after detach spread cpu memory gpu where timeout env folder data environment addr",
	"pytasks runs":          "attach cancel ls retry show undo limit owner status watch addr json",
	"pytasks exec":          "array jobs dry-run run folder data environment input env cpu memory gpu timeout retries addr",
	"pytasks call":          "wait logs cpu memory gpu where timeout max-attempts delay tag addr json",
	"pytasks pack install":  "name environment celery django requirements addr json",
	"pytasks pack test":     "python celery django requirements env-file",
	"pytasks schedule set":  "timezone missed overlap workflow cpu memory gpu timeout max-attempts addr json",
	"pytasks task ls":       mainFilters + "all limit output watch",
	"pytasks task cancel":   mainFilters + "all yes",
	"pytasks task rm":       mainFilters + "until all yes",
	"pytasks task retry":    mainFilters + "cause release wait yes",
	"pytasks task failures": "type tag run since addr json",
	"pytasks bench":         "local tasks connections batch type wait addr json",
}

// addHelp adds --help-all and `help agents`, and wraps all help to the width of the terminal.
func (c *CLI) addHelp(root *cobra.Command) {
	var isAsked, all bool
	flags := root.PersistentFlags()
	flags.BoolVarP(&isAsked, "help", "h", false, "show what most people need")
	flags.BoolFunc("help-all", "show all commands and flags", func(string) error {
		isAsked, all = true, true
		return nil
	})
	width := 80
	if screen := term.Of(c.Out); screen != nil {
		width, _ = term.Size(screen)
	}
	width = min(width, maxHelpWidth)
	root.SetUsageTemplate(strings.ReplaceAll(root.UsageTemplate(), ".FlagUsages", fmt.Sprintf(".FlagUsagesWrapped %d", width)))
	printHelp := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) { // hides things only now, so that completion has them
		shown := strings.Fields(shortHelp[cmd.CommandPath()])
		isShort := !all && len(shown) > 0
		isLeftOut := func(name string) bool { return isShort && !slices.Contains(shown, name) }
		flags.VisitAll(func(f *pflag.Flag) { f.Hidden = true })
		cmd.Flags().VisitAll(func(f *pflag.Flag) { f.Hidden = f.Hidden || isLeftOut(f.Name) })
		for _, sub := range cmd.Commands() {
			sub.Hidden = sub.Hidden || isLeftOut(sub.Name()) || sub.Name() == "manager" // which only old scripts need
		}
		cmd.Long = wrap(cmd.Long, width)
		printHelp(cmd, args)
		if isShort {
			fmt.Fprintf(c.Out, "\nThese are the main ones. \"%s --help-all\" has more.\n", cmd.CommandPath())
		}
	})
	agents := hidden(&cobra.Command{Use: "agents"})
	agents.SetHelpFunc(func(*cobra.Command, []string) { fmt.Fprint(c.Out, docs.Agents) })
	root.AddCommand(agents)
}

// wrap wraps the paragraphs of a text at width columns. Indented lines stay as they are.
func wrap(text string, width int) string {
	paragraph := regexp.MustCompile(`(?m)^\S.*(?:\n\S.*)*`)
	line := regexp.MustCompile(fmt.Sprintf(`(.{1,%d}|\S+)(?: |$)`, max(width, 1)))
	return paragraph.ReplaceAllStringFunc(text, func(p string) string {
		return strings.TrimSuffix(line.ReplaceAllString(strings.Join(strings.Fields(p), " "), "$1\n"), "\n")
	})
}
