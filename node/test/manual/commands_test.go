package manual

import (
	"cmp"
	"fmt"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/spf13/pflag"

	"pytasks/node/config"
	"pytasks/node/internal/options"
	"pytasks/node/test/harness"
)

// machineDefaults describes the defaults of node options that depend on the machine.
var machineDefaults = map[string]string{
	"name":     "the host name",
	"data-dir": "`/var/lib/pytasks` for root, otherwise `pytasks` in `$XDG_DATA_HOME` or `~/.local/share`",
	"cpus":     "all CPUs of the machine or container",
	"memory": "nine tenths of the memory. The rest is for the node and the system: at least 512 MiB and at most " +
		"4 GiB, but never more than half",
	"gpus": "all NVIDIA GPUs, or those in `CUDA_VISIBLE_DEVICES`. On WSL 2, one if Windows has NVIDIA's driver",
}

const optionsIntro = `# Node options

These are the options of ~pytasks start~. Set each as a flag, as an environment variable, or in the YAML file of
~--config~, where the key is the flag without its dashes: ~cpus: 4~. Flags override variables, and variables
override the file. ~pytasks start --print-config~ prints the result.

On SIGHUP, a node reloads its certificates, and the log level from the file. Other changes need a restart.
[Inputs](inputs.md) lists the spellings of durations and sizes.

An older name works wherever the current name does: as a flag, as a variable, in the file and in ~pytasks up --set~.
~--print-config~ writes ~data-pool~ and ~pools~, which earlier releases know too.
`

// TestGeneratedNodeOptions writes docs/reference/node-options.md.
func TestGeneratedNodeOptions(t *testing.T) {
	cfg, flags := config.Default(), pflag.NewFlagSet("", pflag.ContinueOnError)
	config.Bind(flags, &cfg)
	page := backquotes(optionsIntro) + Head("flag", "variable", "default", "meaning")
	for _, o := range config.Options(&cfg) {
		f, variables := flags.Lookup(o.Name), code(o.Env())
		if alias := reflect.ValueOf(o).FieldByName("alias").String(); alias != "" {
			variables += ", or " + code(alias)
		}
		meaning, value := splitDefault(strings.Replace(f.Usage, " [$"+o.Env()+"]", "", 1))
		if former := options.FormerNames[o.Name]; former != "" {
			meaning += ". Older name: --" + former
		}
		if value == "" && !reflect.ValueOf(o.Field).Elem().IsZero() {
			value = code(f.DefValue)
		}
		kind, _ := pflag.UnquoteUsage(f)
		page += Row(code(strings.TrimSpace("--"+o.Name+" "+kind)), variables, cmp.Or(machineDefaults[o.Name], value),
			Prose(meaning))
	}
	CheckGenerated(t, "node-options.md", "node/config", page)
}

// backquotes replaces each ~ with a backquote, which a raw string cannot contain.
func backquotes(text string) string { return strings.ReplaceAll(text, "~", "`") }

func code(text string) string { return "`" + text + "`" }

var defaultValue = regexp.MustCompile(` \(default(:?) (.*)\)`)

// splitDefault takes the default out of the help of a flag, and returns it in Markdown.
func splitDefault(usage string) (meaning, value string) {
	m := defaultValue.FindStringSubmatch(usage)
	if m == nil {
		return usage, ""
	}
	if value = Prose(m[2]); m[1] == "" {
		value = code(strings.Trim(m[2], `"`))
	}
	return strings.Replace(usage, m[0], "", 1), value
}

// command is what the program's help says about a command.
type command struct {
	path, summary         string
	alias                 string // its older name, if it has one
	about, usage, example string
	flags                 []option
	subcommands           []*command
}

// option is a flag of a command.
type option struct {
	name  string // without dashes
	form  string // such as "-o, --output string"
	usage string
}

var (
	helpSection = regexp.MustCompile(`(?m)^([A-Z][A-Za-z ]+):\n((?:  .*\n)+)`)
	optionLine  = regexp.MustCompile(`^ {2,6}((?:-\w, )?--([\w-]+).*?)  +(.*)`)
	commandLine = regexp.MustCompile(`(?m)^  (\S+) +(.*)$`)
)

// tree is the result of commands.
var tree struct {
	sync.Mutex
	root *command
}

// commands returns the program's root command.
func commands(t *testing.T) *command {
	tree.Lock()
	defer tree.Unlock()
	if tree.root == nil {
		tree.root = readHelp(t, "pytasks", "")
		tree.root.subcommands = append(tree.root.subcommands, // no help lists it
			readHelp(t, "pytasks manager", "Install packs like the old Python manager.py (deprecated)"))
	}
	return tree.root
}

// readHelp reads the help of a command and of its subcommands.
func readHelp(t *testing.T, path, summary string) *command {
	cmd := exec.Command(harness.Program(t), append(strings.Fields(path)[1:], "--help-all")...)
	cmd.Env = []string{}
	out, err := cmd.Output()
	must(t, err)
	about, rest, _ := strings.Cut(string(out), "\nUsage:\n")
	c := &command{path: path, summary: summary, about: strings.TrimSpace(about)}
	for _, section := range helpSection.FindAllStringSubmatch("Usage:\n"+rest, -1) {
		switch title, text := section[1], section[2]; title {
		case "Usage":
			c.usage = text
		case "Aliases":
			_, c.alias, _ = strings.Cut(strings.TrimSpace(text), ", ")
		case "Examples":
			_, c.example, _ = strings.Cut(rest, "\nExamples:\n") // they may contain empty lines
			c.example = regexp.MustCompile(`(?s)\n\n\S.*`).ReplaceAllString(c.example, "\n")
		case "Flags", "Global Flags":
			for line := range strings.Lines(text) {
				if m := optionLine.FindStringSubmatch(line); m != nil {
					c.flags = append(c.flags, option{name: m[2], form: m[1], usage: m[3]})
				} else {
					c.flags[len(c.flags)-1].usage += " " + strings.TrimSpace(line)
				}
			}
		default:
			for _, m := range commandLine.FindAllStringSubmatch(text, -1) {
				c.subcommands = append(c.subcommands, readHelp(t, path+" "+m[1], m[2]))
			}
		}
	}
	return c
}

func (c *command) hasFlag(name string) bool {
	name = string(options.CurrentName(nil, name))
	return name == "help" || name == "help-all" || slices.ContainsFunc(c.flags, func(o option) bool { return o.name == name })
}

func isNodeOption(name string) bool {
	return slices.ContainsFunc(config.Options(&config.Config{}), func(o config.Option) bool { return o.Name == name })
}

// TestGeneratedCommands writes docs/reference/commands.md.
func TestGeneratedCommands(t *testing.T) {
	root := commands(t)
	var shared []option // the flags of all commands that call a cluster
	call, _ := root.find([]string{"call"})
	for _, o := range call.flags {
		if slices.Contains([]string{"addr", "token", "ca", "json"}, o.name) {
			shared = append(shared, o)
		}
	}
	page := "# Commands\n\n" + paragraphs(root.about) + root.contents() +
		"\nFor every command, `--help` shows what most people need, and `--help-all` also shows the rest.\n" +
		"\n## Client flags\n\nCommands that call a cluster have these flags.\n" +
		flagTable(shared)
	for _, c := range root.subcommands {
		page += c.markdown(shared)
	}
	CheckGenerated(t, "commands.md", "the help texts in node/cli", page)
}

// contents returns a table of the subcommands.
func (c *command) contents() string {
	table := Head("command", "what it does")
	for _, sub := range c.subcommands {
		table += Row(fmt.Sprintf("[`%s`](#%s)", sub.path, anchorOf(sub.path)), Prose(sub.summary))
	}
	return table
}

func (c *command) markdown(shared []option) string {
	text := "\n#" + strings.Repeat("#", strings.Count(c.path, " ")) + " " + c.path + "\n\n"
	if c.path == "pytasks completion" { // the help of its subcommands is cobra's
		return text + "`pytasks completion bash` prints the script, and `pytasks completion bash --help` says how to " +
			"install it. There are also `fish`, `powershell` and `zsh`.\n"
	}
	if len(c.subcommands) == 0 {
		text += verbatim(c.usage) + "\n"
	}
	text += paragraphs(c.about)
	if c.alias != "" {
		text += "\nIts older name, " + code(c.olderPath()) + ", also works.\n"
	}
	if c.example != "" {
		text += "\nExamples:\n\n" + verbatim(c.example)
	}
	isClient := !slices.ContainsFunc(shared, func(o option) bool { return !slices.Contains(c.flags, o) })
	text += flagTable(slices.DeleteFunc(slices.Clone(c.flags), func(o option) bool {
		return isClient && slices.Contains(shared, o) ||
			c.path == "pytasks start" && isNodeOption(o.name)
	}))
	if isClient {
		text += "\nIt takes the [client flags](#client-flags).\n"
	} else if c.path == "pytasks start" {
		text += "\nIt takes all [node options](node-options.md).\n"
	}
	if len(c.subcommands) > 0 {
		text += c.contents()
	}
	for _, sub := range c.subcommands {
		text += sub.markdown(shared)
	}
	return text
}

// olderPath returns the path with the alias as its last word.
func (c *command) olderPath() string { return c.path[:strings.LastIndex(c.path, " ")+1] + c.alias }

func flagTable(flags []option) string {
	if len(flags) == 0 {
		return ""
	}
	table := Head("flag", "default", "meaning")
	variable := regexp.MustCompile(`\[\\\$(\w+)\]`)
	for _, o := range flags {
		meaning, value := splitDefault(o.usage)
		if machineDefaults[o.name] != "" && strings.Contains(o.usage, "[$"+config.Option{Name: o.name}.Env()+"]") {
			value = "[as for a node](node-options.md)"
		}
		table += Row(code(o.form), value, variable.ReplaceAllString(Prose(meaning), "(`$1`)"))
	}
	return table
}

var indentedLines = regexp.MustCompile(`(?m)(^  .*\n)+`)

// paragraphs turns a help text into Markdown. Indented lines keep their layout.
func paragraphs(help string) (text string) {
	help += "\n"
	blocks := indentedLines.FindAllString(help, -1)
	for i, prose := range indentedLines.Split(help, -1) {
		if prose = strings.TrimSpace(prose); prose != "" {
			text += "\n" + Prose(prose) + "\n"
		}
		if i < len(blocks) {
			text += "\n" + verbatim(blocks[i])
		}
	}
	return strings.TrimPrefix(text, "\n")
}

func verbatim(lines string) string {
	return "```text\n" + regexp.MustCompile(`(?m)^  `).ReplaceAllString(lines, "") + "```\n"
}

// find returns the command that the words select, and the words after its name.
func (c *command) find(words []string) (*command, []string) {
	for _, sub := range c.subcommands {
		if len(words) > 0 && slices.Contains([]string{sub.path, sub.olderPath()}, c.path+" "+words[0]) {
			return sub.find(words[1:])
		}
	}
	return c, words
}

var (
	inlineCode = regexp.MustCompile("`([^`]+)`")
	quoted     = regexp.MustCompile(`'[^']*'|"[^"$]*"`)
	invocation = regexp.MustCompile(`(?:^|[;|&(!] *|\b[A-Z_]+=\S+ +|\b(?:sudo|do) )pytasks ([^;|&()#<>]*)`)
	plainWord  = regexp.MustCompile(`^[a-z]+$`)
)

// TestCommandsExist checks the names and flags of our commands in all pages, also of those that no test
// runs, and of those in the prose.
func TestCommandsExist(t *testing.T) {
	for _, path := range append(pages(t), "CONTRIBUTING.md", "SECURITY.md") {
		var lines []string
		blocks, _ := Parse(read(t, path)) // TestPages reports the error
		for _, b := range blocks {
			if b.File == "" {
				lines = append(lines, b.Commands()...)
			}
		}
		for _, m := range inlineCode.FindAllStringSubmatch(fenced.ReplaceAllString(read(t, path), ""), -1) {
			lines = append(lines, strings.Join(strings.Fields(m[1]), " "))
		}
		for _, line := range lines {
			for _, m := range invocation.FindAllStringSubmatch(quoted.ReplaceAllString(line, "TEXT"), -1) {
				if err := commands(t).check(strings.Fields(m[1])); err != nil {
					t.Errorf("%s: %v: %s", path, err, line)
				}
			}
		}
	}
}

// check checks the subcommands and flags in the arguments of c.
func (c *command) check(args []string) error {
	c, args = c.find(args)
	if len(c.subcommands) > 0 && len(args) > 0 && plainWord.MatchString(args[0]) {
		return fmt.Errorf("%s has no command %s", c.path, args[0])
	}
	for _, arg := range args {
		if arg == "--" || (c.path == "pytasks dev" || c.path == "pytasks submit") && strings.HasSuffix(arg, ".py") {
			break // the rest is for another program
		}
		flag, isFlag := strings.CutPrefix(arg, "--")
		name, _, _ := strings.Cut(flag, "=")
		if isFlag && !c.hasFlag(name) && !(c.path == "pytasks doctor" && isNodeOption(name)) {
			return fmt.Errorf("%s has no flag --%s", c.path, name)
		}
	}
	return nil
}
