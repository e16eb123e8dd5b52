package cli

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"pytasks/fsm"
	"pytasks/node/client"
	"pytasks/taskpacks"
)

func (c *cli) envImportCommand() *cobra.Command {
	var pack string
	cmd := c.clientFlags(&cobra.Command{
		Use:   "import FILE --pack PACK",
		Short: "Set the environment variables in a .env file for the tasks of a pack",
		Long: `Set the variables in a .env file for the tasks of a pack, as "pytasks env set" does for one. The file "-" is
standard input. Other variables of the pack stay as they are.`,
		Example: `  pytasks env import .env --pack shop`,
		Args:    exactly("FILE"),
	})
	cmd.Flags().StringVar(&pack, "pack", "", "pack whose tasks may use the variables, or '*' for all packs")
	cmd.RunE = c.withClient(func(ctx context.Context, api *client.Client, args []string) error {
		if pack == "" {
			return usagef("%s needs --pack PACK, or --pack '*' for all packs", cmd.CommandPath())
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
			c.warn(fmt.Sprintf(`the cluster stores no empty values, so it has not changed %s; if an application needs `+
				`such a variable, add env.%s = "" under [tool.pytasks]`, strings.Join(empty, ", "), empty[0]))
		}
		if plain := notSecret(variables); plain != nil {
			c.warn("logs and exceptions of tasks show *** wherever the value of " + strings.Join(plain, ", ") + " occurs; " +
				"if it is no secret, remove it with `pytasks env rm`, and put it into env under [tool.pytasks]")
		}
		if c.json {
			return c.printJSON(map[string]any{"pack": pack, "variables": append([]string{}, names...)})
		}
		_, err = fmt.Fprintf(c.out, "set %s for %s\n", plural(len(names), "variable"), pack)
		return err
	})
	return cmd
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
func (c *cli) readDotenv(file string) ([]variable, error) {
	text, err := readText(file, c.in)
	if err != nil {
		return nil, err
	}
	variables, err := parseDotenv(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return slices.DeleteFunc(variables, func(v variable) bool {
		if taskpacks.CheckEnvName(v.name) != nil {
			c.warn("left out " + v.name + ", because nodes decide about this variable")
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
		if _, isSet := values[v.name]; err == nil && !isSet && len(values) == fsm.MaxEnvVariables {
			err = fmt.Errorf("a cluster can have only %d variables", fsm.MaxEnvVariables)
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
	if len(value) > fsm.MaxEnvValue || strings.Contains(value, "\x00") {
		return "", fmt.Errorf("the value of %s has a zero byte, or more than %d bytes", m[1], fsm.MaxEnvValue)
	}
	return value, err
}
