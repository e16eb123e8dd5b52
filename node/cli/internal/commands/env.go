package commands

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
)

func (c *CLI) envCommand() *cobra.Command {
	cmd := Group("var", "Set API keys and other environment variables for tasks",
		c.envSetCommand(), c.envImportCommand(), c.envListCommand(), c.envRemoveCommand())
	cmd.Aliases = []string{"env"}
	return cmd
}

func (c *CLI) envSetCommand() *cobra.Command {
	var packs []string
	cmd := &cobra.Command{
		Use:   "set NAME --pack PACK",
		Short: "Set an environment variable for the tasks of a pack",
		Long: `Set an environment variable for the tasks of a pack. The command asks for the value, or
reads it from standard input. Nobody can read the value back, except the tasks that declare the
variable as a secret, and all tasks of an application.

The next attempt of a task gets the new value. You need not install the pack again.`,
		Example: `  pytasks var set OPENAI_API_KEY --pack stats
  pytasks var set TLS_KEY --pack stats --pack mail < key.pem
  pytasks var set HTTPS_PROXY --pack '*'`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 || len(args) == 1 && strings.Contains(args[0], "=") {
				// Do not repeat the arguments, because one of them is probably a secret.
				return console.Usagef("%s takes only the name of the variable; it asks for the value, or reads it from standard input",
					cmd.CommandPath())
			}
			return console.Exactly("NAME")(cmd, args)
		},
	}
	cmd.Flags().StringSliceVar(&packs, "pack", nil,
		"pack whose tasks may use the variable, or '*' for all packs; can be repeated")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		if len(packs) == 0 {
			return console.Usagef("%s needs --pack PACK, or --pack '*' for all packs", cmd.CommandPath())
		}
		value, err := c.readValue(args[0])
		if err != nil {
			return err
		}
		for _, pack := range packs {
			if err := api.SetEnv(ctx, args[0], pack, value); err != nil {
				return fmt.Errorf("set %s for the pack %s: %w", args[0], pack, err)
			}
			if pack == forms.AllPacks {
				continue
			}
			if _, _, err := api.Pack(ctx, pack); console.IsNotFound(err) { // only a warning, because people may install it later
				fmt.Fprintf(c.Err, "warning: there is no pack %s yet; if this is a typo, run `pytasks var rm %s --pack %[1]s`\n",
					pack, args[0])
			}
		}
		if len(value) < taskpacks.MinMaskedSecret {
			fmt.Fprintf(c.Err, "warning: the value has fewer than %d characters, so the logs of tasks do not hide it\n",
				taskpacks.MinMaskedSecret)
		}
		return c.printDone(nil, "name", args[0])
	})
}

// readValue asks for the value of a variable on the terminal. Without a terminal, it reads all of
// standard input, because a value may have several lines.
func (c *CLI) readValue(name string) (string, error) {
	text, asked, err := c.askHidden("Value of " + name + ": ")
	if !asked {
		text, err = readText("-", c.In)
	}
	if err != nil {
		return "", fmt.Errorf("read the value: %w", err)
	}
	return withoutLineEnd(string(text)), nil
}

func (c *CLI) envListCommand() *cobra.Command {
	return listCommand(c, "List the environment variables for tasks, without their values", (*client.Client).Env,
		[]string{"NAME", "PACK", "CHANGED", "BY"},
		func(t *term.Table, v wire.Env) {
			t.Row(v.Name, v.Pack, v.ChangedAt.Local().Format(time.DateTime), v.ChangedBy)
		})
}

func (c *CLI) envRemoveCommand() *cobra.Command {
	var pack string
	cmd := &cobra.Command{
		Use:   "rm NAME",
		Short: "Remove an environment variable for tasks",
		Example: `  pytasks var rm OPENAI_API_KEY
  pytasks var rm OPENAI_API_KEY --pack stats`,
	}
	cmd.Flags().StringVar(&pack, "pack", "", "remove it only for this pack (default: for all packs)")
	return c.clientCommand(cmd, completeEnv, func(ctx context.Context, api *client.Client, args []string) error {
		return c.printDone(api.RemoveEnv(ctx, args[0], pack), "removed", args[0])
	})
}

// warnAboutSecrets warns if the tasks of a pack need secrets that are not set.
func (c *CLI) warnAboutSecrets(ctx context.Context, api *client.Client, p *wire.Pack) {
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
		isSet := func(v wire.Env) bool { return v.Name == name && (v.Pack == p.Name || v.Pack == forms.AllPacks) }
		if !slices.ContainsFunc(variables, isSet) {
			fmt.Fprintf(c.Err, "warning: tasks of this pack need the secret %s: run `pytasks var set %[1]s --pack %s`\n",
				name, p.Name)
		}
	}
}

func (c *CLI) envImportCommand() *cobra.Command {
	var pack string
	cmd := &cobra.Command{
		Use:   "import FILE --pack PACK",
		Short: "Set the environment variables in a .env file for the tasks of a pack",
		Long: `Set the variables in a .env file for the tasks of a pack, as "pytasks var set" does for one. The file "-" is
standard input. Other variables of the pack stay as they are.`,
		Example: `  pytasks var import .env --pack shop`,
		Args:    console.Exactly("FILE"),
	}
	cmd.Flags().StringVar(&pack, "pack", "", "pack whose tasks may use the variables, or '*' for all packs")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		if pack == "" {
			return console.Usagef("%s needs --pack PACK, or --pack '*' for all packs", cmd.CommandPath())
		}
		variables, err := c.readDotenv(args[0])
		if err != nil {
			return err
		}
		var names, empty []string
		for _, v := range variables {
			if v.value == "" {
				empty = append(empty, v.name)
			} else if err := api.SetEnv(ctx, v.name, pack, v.value); err != nil {
				return fmt.Errorf("set %s for the pack %s: %w", v.name, pack, err)
			} else {
				names = append(names, v.name)
			}
		}
		if empty != nil {
			c.Warn(fmt.Sprintf(`the cluster stores no empty values, so it has not changed %s; if an application needs `+
				`such a variable, add env.%s = "" under [tool.pytasks]`, strings.Join(empty, ", "), empty[0]))
		}
		if plain := notSecret(variables); plain != nil {
			c.Warn("logs and exceptions of tasks show *** wherever the value of " + strings.Join(plain, ", ") + " occurs; " +
				"if it is no secret, remove it with `pytasks var rm`, and put it into env under [tool.pytasks]")
		}
		return c.PrintEither(map[string]any{"pack": pack, "variables": append([]string{}, names...)},
			"set %s for %s\n", console.Plural(len(names), "variable"), pack)
	})
}

var (
	plainValue = regexp.MustCompile(`^([A-Za-z]+([./_-][A-Za-z]+)*|[\d.]+)$`) // such as a word, a host or a number
	secretName = regexp.MustCompile(`(?i)secret|pass|pwd|key|token|salt`)
)

// notSecret returns the names of the variables that get masked, although other text is likely to contain their values.
func notSecret(variables []variable) (names []string) {
	for _, v := range variables {
		if len(v.value) >= taskpacks.MinMaskedSecret && plainValue.MatchString(v.value) && !secretName.MatchString(v.name) {
			names = append(names, v.name)
		}
	}
	return names
}

// variable is an entry of a .env file.
type variable struct{ name, value string }

// readDotenv returns the variables in a file, apart from those that tasks cannot be given.
func (c *CLI) readDotenv(file string) ([]variable, error) {
	text, err := readText(file, c.In)
	if err != nil {
		return nil, err
	}
	variables, err := parseDotenv(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return slices.DeleteFunc(variables, func(v variable) bool {
		if taskpacks.CheckEnvName(v.name) != nil {
			c.Warn("left out " + v.name + ", because nodes decide about this variable")
			return true
		}
		return false
	}), nil
}

var (
	dotenvBlank = regexp.MustCompile(`^(?:[\s\p{Zs}]|#.*)*`)
	// dotenvEntry has groups for the name, and for a value in single quotes, in double quotes, or without any.
	dotenvEntry = regexp.MustCompile(`^(?:export[ \t]+)?([A-Za-z_]\w*)[ \t]*=` +
		`(?:[ \t]*'((?s:\\.|[^'\\])*)'[ \t]*(?:#.*)?|[ \t]*"((?s:\\.|[^"\\])*)"[ \t]*(?:#.*)?|([ \t]*(?:[^'" \t\n].*)?))(?:\n|$)`)
	dotenvComment   = regexp.MustCompile(`[ \t]#.*`)
	dotenvReference = regexp.MustCompile(`\$\{(\w+)(:-[^}]*)?\}`)

	inSingleQuotes = strings.NewReplacer(`\\`, `\`, `\'`, `'`)
	inDoubleQuotes = strings.NewReplacer(`\\`, `\`, `\'`, `'`, `\"`, `"`, `\n`, "\n", `\r`, "\r", `\t`, "\t")
)

// parseDotenv reads the format that python-dotenv and Docker Compose share. If a name occurs twice, the last value
// counts. ${NAME} means an earlier entry, and never a variable of this machine. Errors do not show values.
func parseDotenv(text string) (variables []variable, err error) {
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
	values := map[string]string{}
	for rest := text; ; {
		if rest = rest[len(dotenvBlank.FindString(rest)):]; rest == "" {
			return variables, nil
		}
		m := dotenvEntry.FindStringSubmatch(rest)
		var v variable
		if m == nil {
			err = errors.New(`write a variable as NAME=value, NAME="value" or NAME='value'`)
		} else {
			v.name = m[1]
			v.value, err = dotenvValue(m, values)
		}
		if _, isSet := values[v.name]; err == nil && !isSet && len(values) == forms.MaxEnvVariables {
			err = fmt.Errorf("a cluster can have only %d variables", forms.MaxEnvVariables)
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", 1+strings.Count(text[:len(text)-len(rest)], "\n"), err)
		}
		variables = append(slices.DeleteFunc(variables, func(other variable) bool { return other.name == v.name }), v)
		values[v.name], rest = v.value, rest[len(m[0]):]
	}
}

// dotenvValue returns the value in a match of dotenvEntry.
func dotenvValue(m []string, earlier map[string]string) (value string, err error) {
	value = inDoubleQuotes.Replace(m[3]) + strings.TrimSpace(dotenvComment.ReplaceAllString(m[4], ""))
	value = dotenvReference.ReplaceAllStringFunc(value, func(reference string) string {
		parts := dotenvReference.FindStringSubmatch(reference)
		found, ok := earlier[parts[1]]
		if !ok && parts[2] == "" {
			err = fmt.Errorf("%s refers to a variable that no earlier line sets; if ${ is part of the value, put it in "+
				"single quotes", m[1])
		}
		if found == "" {
			return strings.TrimPrefix(parts[2], ":-")
		}
		return found
	}) + inSingleQuotes.Replace(m[2])
	if len(value) > forms.MaxEnvValue || strings.Contains(value, "\x00") {
		return "", fmt.Errorf("the value of %s has a zero byte, or more than %d bytes", m[1], forms.MaxEnvValue)
	}
	return value, err
}

// TestVariables returns the variables of this process that tasks may have, and those in a .env file, which win.
func (c *CLI) TestVariables(envFile string) (env []string, err error) {
	values := map[string]string{}
	for _, entry := range os.Environ() {
		// Those that begin with an underscore belong to the shell and to the runner.
		if name, value, _ := strings.Cut(entry, "="); taskpacks.CheckEnvName(name) == nil && name[0] != '_' {
			values[name] = value
		}
	}
	if envFile != "" {
		variables, err := c.readDotenv(envFile)
		if err != nil {
			return nil, err
		}
		for _, v := range variables {
			values[v.name] = v.value
		}
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		env = append(env, name+"="+values[name])
	}
	return env, nil
}
