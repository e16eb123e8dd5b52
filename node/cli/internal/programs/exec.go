package programs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/execrun"
	"pytasks/node/cli/internal/localenv"
	"pytasks/node/cli/internal/localfolder"
	"pytasks/node/cli/internal/term"
	"pytasks/node/cli/internal/userpython"
	"pytasks/node/internal/localfile"
)

// Exit statuses of `exec` for a run that a signal has ended, as shells report them.
const (
	exitInterrupted = 130
	exitBrokenPipe  = 141
)

// noTimeout stands for no time limit, because every task has one. Executors use a year, too.
const noTimeout = "8760h"

// execOptions are the flags of `exec`.
type execOptions struct {
	console.TaskOptions
	run execrun.Config

	argFiles, inputs, env, data             []string
	array, replace, colsep, header, name    string
	null, link, quote, once, csv, skipBlank bool
	retries                                 int
	isProgram                               bool // the command is `submit`, whose words all belong to the program
}

// notForExec are the task options that `exec` sets itself, or whose flags mean something else in GNU parallel.
var notForExec = []int{
	wire.OptionID, wire.OptionRelease, wire.OptionTags, wire.OptionDelay, wire.OptionETA, wire.OptionRun,
}

func (c commands) execCommand() *cobra.Command {
	var o execOptions
	cmd := c.ClientFlags(&cobra.Command{
		Use:   "exec [flags] COMMAND [::: ARGUMENT... | :::: FILE...]...",
		Short: "Run shell commands, like GNU parallel",
		Long: `Run a command with bash on the cluster: once, or for each argument, line of input or number of
--array. Several sources give all combinations. Flags come before the command.

Files and folders that a command names go along, and new files come back. With --folder, a whole folder
goes along, and all changes to it come back. Output is printed in the order of the arguments. The
argument is appended, unless the command has a placeholder:

  {}    the argument          {.}   without its extension
  {/}   without its folder    {/.}  without both
  {//}  its folder            {#}   the number of the command
  {2}   the argument from the second source, or the second column; also {2.}, {2/} ...

With --run NAME, Ctrl-C leaves the commands running, and the same command line resumes the run.

The exit code is that of a single command, or else the number of failed commands, up to 101. It is 255
if pytasks itself fails.`,
		Example: `  pytasks exec 'gzip -9 -k {}' ::: *.html
  pytasks exec --array 1-100 --cpu 4 './simulate --seed {} > run-{}.csv'
  find . -name '*.wav' -print0 | pytasks exec -0 flac
  pytasks exec --csv --header : --halt soon,fail=1 './align {reads} > {sample}.bam' :::: samples.csv
  pytasks exec --folder . 'make {}' ::: figures tables
  pytasks exec --environment local 'python train.py --lr {}' ::: 0.1 0.01
  pytasks exec --gpu 1 nvidia-smi`,
	})
	flags := cmd.Flags()
	flags.SetInterspersed(false)
	flags.StringArrayVarP(&o.argFiles, "arg-file", "a", nil, "read arguments from this file, one in each line; - is stdin")
	flags.StringVar(&o.array, "array", "", "use these numbers as arguments, such as 1-100, 0-20:5 or 1,4,7-9")
	flags.BoolVarP(&o.null, "null", "0", false, "NUL separates the arguments in files and stdin")
	flags.BoolVar(&o.link, "link", false, "take one argument from each source, instead of all combinations")
	flags.BoolVarP(&o.skipBlank, "no-run-if-empty", "r", false, "leave out blank arguments")
	flags.StringVarP(&o.colsep, "colsep", "C", "",
		"split arguments into columns at this regular expression, such as , or '\\t'")
	flags.BoolVar(&o.csv, "csv", false, "split arguments into columns as CSV, with its quotes; --colsep is the separator")
	flags.StringVar(&o.header, "header", "", "with :, the first line of each source names the columns, for {NAME}")
	flags.IntVarP(&o.run.MaxArgs, "max-args", "n", 1, "give each command up to this many arguments or lines")
	flags.Func("halt", "end early: now or soon, and fail, success or done, as in `now,fail=1` or soon,done=10%",
		func(text string) (err error) {
			o.run.Halt, err = execrun.ParseHalt(text)
			return err
		})
	flags.IntVar(&o.retries, "retries", 1, "try a command up to this many times in all")
	flags.BoolVar(&o.once, "once", false, "run one command, and give it stdin; {} is then text")
	flags.StringVarP(&o.replace, "replace", "I", "", "use this text as the placeholder, instead of {}")
	flags.BoolVarP(&o.quote, "quote", "q", false, "the words are a program and its arguments, not shell code")
	flags.IntVarP(&o.run.Jobs, "jobs", "j", 0, "run at most this many commands at once (default: all that fit)")
	console.RewriteFlag(flags.Lookup("jobs"), func(text string) (string, error) {
		if strings.Trim(text, "0123456789") != "" { // in GNU parallel, +2 and 50% depend on the CPUs
			return "", errors.New("use a whole number without a sign")
		}
		return text, nil
	})
	flags.BoolVar(&o.run.DryRun, "dry-run", false, "print the commands, and run nothing")
	flags.BoolVar(&o.run.Tag, "tag", false, "start each line of output with the arguments")
	flags.StringVar(&o.run.Folder.Path, "folder", "", "send this whole folder, and apply what the commands change in it; "+
		`"" sends none (default: folder under [tool.pytasks] in pyproject.toml)`)
	flags.Var(localenv.Flag{To: &o.run.Environment}, "environment", "with local, commands run in your Python environment, "+
		"with its programs (default: environment under [tool.pytasks] in pyproject.toml, or nodes)")
	flags.StringArrayVar(&o.inputs, "input", nil, "also send this file or folder; may have placeholders; can be repeated")
	flags.BoolVar(&o.run.OnlyInputs, "only-inputs", false, "send only what --input names, and check no paths")
	flags.StringVar(&o.run.Target, "output-dir", ".", "save new files in this folder")
	flags.BoolVar(&o.run.Overwrite, "overwrite", false, "replace files that exist")
	flags.StringVar(&o.run.JobLog, "joblog", "", "write how each command ended to this file; +FILE appends")
	flags.BoolVar(&o.run.Resume, "resume", false, "run only the commands that the last run did not finish")
	flags.BoolVar(&o.run.ResumeFailed, "resume-failed", false, "like --resume, and also run those that failed")
	flags.StringVar(&o.name, "run", "", "name the run; if you start it again, it keeps the results of equal commands")
	for _, always := range []string{"keep-order", "group", "bar", "progress", "eta", "will-cite"} { // of GNU parallel
		flags.BoolP(always, map[string]string{"keep-order": "k"}[always], false, "")
		_ = flags.MarkHidden(always)
	}
	flags.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		other := map[string]string{"dryrun": "dry-run", "col-sep": "colsep", "maxargs": "max-args", "halt-on-error": "halt"}
		return pflag.NormalizedName(cmp.Or(other[name], name))
	})
	o.addCommonFlags(flags, notForExec)
	console.RewriteFlag(flags.Lookup("limit"), refuseLimitCommand)
	return passStatus(cmd, func(cmd *cobra.Command, args []string) error {
		if err := c.configureExec(cmd, &o, args); err != nil {
			return err
		}
		if err := c.refuseRuns(cmd.Context(), o.run.Task.After); err != nil {
			return err
		}
		return c.runExec(cmd.Context(), o.run, execrun.Run)
	})
}

// addCommonFlags adds the flags that `submit` and `spread` have, too. without are the task options that get none.
func (o *execOptions) addCommonFlags(flags *pflag.FlagSet, without []int) {
	flags.StringArrayVar(&o.env, "env", nil, "send this variable: NAME or NAME=VALUE; all who see the task can read it")
	flags.StringArrayVar(&o.data, "data", nil, "also send this folder, which commands only read; can be repeated; "+
		`"" sends none (default: data under [tool.pytasks] in pyproject.toml)`)
	flags.StringArrayVar(&o.run.Shared, "shared", nil, "absolute paths in this folder mean the nodes' files; can be repeated")
	o.AddFlags(flags, wire.InBody, without...)
	flags.Lookup("timeout").Usage += " (default: no limit)"
}

// refuseLimitCommand refuses what --limit means in GNU parallel: a command that says whether another one may start.
func refuseLimitCommand(text string) (string, error) {
	key, _, hasLimit := strings.Cut(text, "=")
	if _, err := exec.LookPath(key); !hasLimit && (err == nil || strings.Contains(key, " ")) || strings.HasSuffix(key, " ") {
		return "", errors.New("unlike in GNU parallel, this is no command; write KEY=3 or KEY=10/m, or use --cpu or --memory")
	}
	return text, nil
}

// configureExec completes o.run.
func (c commands) configureExec(cmd *cobra.Command, o *execOptions, args []string) error {
	task, err := o.Submission("")
	switch {
	case err != nil:
		return err
	case c.JSON:
		return console.Usagef("exec prints the output of the commands; for a table of their results, use --joblog")
	case o.run.Jobs > wire.MaxRunning:
		return console.Usagef("--jobs: use a number from 1 to %d, or 0 for no limit", wire.MaxRunning)
	case o.run.Jobs > 0 && task.Limit != nil:
		return console.Usagef("use only one of --jobs and --limit")
	case slices.ContainsFunc(o.run.Shared, func(dir string) bool { return !path.IsAbs(dir) }):
		return console.Usagef("--shared needs an absolute path, such as /data")
	case o.retries < 1 || o.retries > wire.MaxAttempts:
		return console.Usagef("--retries: use a number from 1 to %d", wire.MaxAttempts)
	case cmd.Flags().Changed("retries") && cmd.Flags().Changed("max-attempts"):
		return console.Usagef("use only one of --retries and --max-attempts")
	case cmd.Flags().Changed("run") && !isRunName(o.name):
		return console.Usagef("--run: use a name of 1 to %d characters, without /", wire.MaxRunName)
	case o.run.MaxArgs < 1:
		return console.Usagef("--max-args: use a number from 1")
	case cmd.Flags().Changed("header") && o.header != ":":
		return console.Usagef("only --header : is supported, which takes the names from the first line")
	case o.header != "" && o.run.MaxArgs > 1:
		return console.Usagef("use only one of --header and --max-args: a {NAME} would stand only for the first of the lines")
	case o.header != "" && o.replace != "":
		return console.Usagef("use only one of --header and -I")
	case cmd.Flags().Changed("colsep") && o.colsep == "":
		return console.Usagef("--colsep needs a separator")
	}
	if task.Timeout == "" || task.Timeout == "0s" {
		task.Timeout = noTimeout
	}
	if cmd.Flags().Changed("retries") {
		task.Retry = cmp.Or(task.Retry, &wire.Retry{})
		task.Retry.MaxAttempts, task.Retry.Initial = o.retries, "0s" // GNU parallel does not wait
	}
	if len(o.run.JobLog) > 1 {
		o.run.JobLog, o.run.AppendLog = strings.CutPrefix(o.run.JobLog, "+")
	}
	task.Run = o.name
	o.run.Task, o.run.Getenv, o.run.Environ = *task, c.Getenv, os.Environ()
	if o.run.Env, o.run.Locale, err = c.execEnv(o.env); err != nil {
		return err
	}
	if err := c.readExecCommand(cmd, o, args); err != nil {
		return err
	}
	if o.run.Dir, err = workingDir(); err != nil {
		return fmt.Errorf("find the working directory: %w", err)
	}
	if err := o.chooseFolder(cmd.Flags()); err != nil {
		return err
	}
	o.run.Umask = localfile.Umask()
	if dir, err := os.UserCacheDir(); err == nil {
		o.run.CacheDir = filepath.Join(dir, "pytasks", "exec")
	}
	o.run.API, err = c.Client()
	return err
}

// chooseFolder reads the defaults of --folder and --data, and refuses the flags that are for single files.
func (o *execOptions) chooseFolder(flags *pflag.FlagSet) (err error) {
	folder, sendsNothing := &o.run.Folder, flags.Changed("folder") && o.run.Folder.Path == ""
	var project localfolder.Option
	if !sendsNothing {
		project, err = localfolder.OfProject(localfile.Native(o.run.Dir))
	}
	if folder.Data, folder.DataFile = project.Data, project.DataFile; !flags.Changed("folder") {
		*folder = project
	}
	if flags.Changed("data") {
		if folder.Data, folder.DataFile = o.data, ""; slices.Equal(o.data, []string{""}) {
			folder.Data = nil
		}
	}
	if folder.Data != nil && sendsNothing {
		return console.Usagef(`--data needs a folder for the commands to work in; remove --folder=""`)
	} else if folder.Data != nil && folder.Path == "" {
		folder.Path, folder.File = localfile.Native(o.run.Dir), folder.DataFile
	}
	for _, name := range []string{"input", "only-inputs", "output-dir"} {
		switch {
		case o.run.Folder.Path == "" || !flags.Changed(name):
		case o.run.Folder.File != "":
			return console.Usagef(`--%s does not work with the folder that %s sets; add --folder="" to send none`,
				name, o.run.Folder.File)
		case !flags.Changed("folder"):
			return console.Usagef("use only one of --data and --%s", name)
		default:
			return console.Usagef("use only one of --folder and --%s", name)
		}
	}
	return err
}

// readExecCommand reads the command and its arguments.
func (c commands) readExecCommand(cmd *cobra.Command, o *execOptions, args []string) error {
	words, sources, err := o.sources(cmd, args)
	if err != nil {
		return &console.UsageError{Err: err}
	}
	for _, word := range args[min(1, len(args)):] {
		name, _, _ := strings.Cut(strings.TrimPrefix(word, "--"), "=")
		if word != name && slices.Contains(misplacedFlags, name) && cmd.Flag(name) != nil {
			c.Warn("--" + name + " goes to the command; flags of pytasks must come before it")
		}
	}
	stdin := &cmdline.Stdin{Reader: c.In, Done: cmd.Context().Done(), Slow: func() {
		c.Warn("waiting for standard input; to run one command without input, add <" + os.DevNull)
	}}
	switch hasInput := cmdline.IsPipeOrFile(c.In); {
	case o.once && len(sources) > 0:
		return console.Usagef("--once takes no arguments")
	case len(words) == 0 && (o.once || len(sources) == 0 && !hasInput):
		return console.Usagef("%s needs a command", cmd.CommandPath())
	case o.once && hasInput:
		o.run.Stdin = stdin
	case o.once || len(sources) > 0:
	case hasInput:
		sources = []cmdline.Source{{File: "-"}}
	case cmdline.HasPlaceholder(strings.Join(words, " ")) || o.replace != "":
		return console.Usagef("the command has a placeholder, but there are no arguments; add them after :::, " +
			"or use --once if it is text")
	}
	options := cmdline.Options{Quote: o.quote, Replace: o.replace, Warn: c.Warn}
	windows := &cmdline.Windows{Warn: c.Warn}
	for i := 0; i < len(sources) && runtime.GOOS == "windows" && c.Getenv("MSYSTEM") == ""; i++ { // Git Bash has done it
		sources[i].Values = windows.Expand(sources[i].Values)
	}
	if err := o.readRows(sources, stdin, &options); err != nil {
		return err
	}
	if runtime.GOOS == "windows" {
		if words, err = o.fromWindows(windows, words, sources); err != nil {
			return &console.UsageError{Err: err}
		}
	}
	o.run.Command = strings.Join(words, " ")
	if o.run.Template, err = cmdline.Parse(words, options); err != nil {
		return &console.UsageError{Err: err}
	}
	for _, text := range o.inputs {
		t, err := cmdline.ParsePath(localfile.Portable(text), options)
		if err != nil {
			return console.Usagef("--input: %w", err)
		}
		o.run.Inputs = append(o.run.Inputs, t)
	}
	return nil
}

// fromWindows returns the words of the command for the nodes, and rewrites the arguments in place.
func (o *execOptions) fromWindows(w *cmdline.Windows, words []string, sources []cmdline.Source) (_ []string, err error) {
	if o.quote {
		words, err = w.Words(words)
	} else if len(words) > 0 {
		words[0], err = w.Code(words...)
		words = words[:1]
	}
	for _, s := range sources {
		for _, row := range append(s.Rows, s.Values) {
			for i := 0; i < len(row) && err == nil; i++ {
				if len(words) == 0 || words[0] == "{}" && !o.quote {
					row[i], err = w.Code(row[i])
				} else {
					row[i] = w.Word(row[i])
				}
			}
		}
	}
	if w.Environment != "" && o.run.Environment == localenv.Nodes {
		return nil, fmt.Errorf("the command needs the environment %s; leave out --environment nodes", w.Environment)
	} else if w.Environment != "" {
		o.run.Environment, o.run.Python = localenv.Local, userpython.Of(w.Environment)
	}
	return words, err
}

// readRows reads the arguments, and tells options how many a command gets and what their names are.
func (o *execOptions) readRows(sources []cmdline.Source, stdin io.Reader, options *cmdline.Options) (err error) {
	reader := &cmdline.Reader{Stdin: stdin, Null: o.null, SkipsBlank: o.skipBlank, Warn: options.Warn}
	if o.colsep != "" || o.csv || o.header != "" {
		if reader.Table, err = cmdline.NewTable(o.colsep, o.csv, o.header != ""); err != nil {
			return &console.UsageError{Err: err}
		}
	}
	for i := range sources {
		s := &sources[i]
		if err := reader.Read(s); err != nil {
			return err
		}
		width := max(1, s.Width)
		for _, row := range s.Rows {
			width = max(width, len(row))
		}
		if reader.Table != nil && s.Width == 0 { // an empty sheet lacks no column
			width = cmdline.MaxColumns
		}
		options.Sources += width * min(o.run.MaxArgs, cmdline.MaxCommands)
		options.Names = append(options.Names, s.Names...)
		options.FirstCells = append(options.FirstCells, slices.Concat(s.Rows[:min(10, len(s.Rows))]...)...)
	}
	o.run.Single = len(sources) == 0
	o.run.Rows, err = cmdline.Combine(sources, o.link, options.Warn)
	return err
}

// misplacedFlags are flags that few other programs have, or whose loss would hurt.
var misplacedFlags = []string{
	"addr", "token", "dry-run", "resume-failed", "joblog", "output-dir", "overwrite", "array", "detach", "no-restart",
}

// sources returns the words of the command, and the sources in the flags and after it.
func (o *execOptions) sources(cmd *cobra.Command, args []string) (words []string, sources []cmdline.Source, err error) {
	if o.isProgram {
		return args, nil, nil
	}
	if cmd.Flags().Changed("array") {
		values, err := cmdline.Array(o.array)
		if err != nil {
			return nil, nil, fmt.Errorf("--array: %w", err)
		}
		sources = append(sources, cmdline.Source{Values: values})
	}
	for _, file := range o.argFiles {
		if file == "" {
			return nil, nil, errors.New("--arg-file needs the name of a file")
		}
		sources = append(sources, cmdline.Source{File: file})
	}
	words, more, err := cmdline.Split(args)
	return words, append(sources, more...), err
}

var variableName = regexp.MustCompile(`^[A-Za-z_]\w*$`)

// execEnv returns the variables of --env, those for offline mode, and those that decide how programs sort and format
// text and times.
func (c commands) execEnv(flags []string) (env, locale []string, err error) {
	if zone := c.Getenv("TZ"); zone != "" {
		env = append(env, "TZ="+zone)
	}
	for _, name := range []string{"HF_HUB_OFFLINE", "TRANSFORMERS_OFFLINE", "HF_DATASETS_OFFLINE"} {
		if slices.Contains([]string{"1", "ON", "YES", "TRUE"}, strings.ToUpper(c.Getenv(name))) {
			env = append(env, name+"=1")
		}
	}
	locale = []string{"LANG=" + cmp.Or(c.Getenv("LANG"), map[string]string{"windows": "C.UTF-8"}[runtime.GOOS], "C")}
	for _, name := range []string{"LC_ALL", "LC_COLLATE", "LC_CTYPE", "LC_MESSAGES", "LC_NUMERIC", "LC_TIME"} {
		if value := c.Getenv(name); value == "UTF-8" { // as the terminal of a Mac sets it
			locale = append(locale, name+"=C.UTF-8")
		} else if value != "" {
			locale = append(locale, name+"="+value)
		}
	}
	for _, text := range flags {
		name, _, hasValue := strings.Cut(text, "=")
		if !variableName.MatchString(name) || name == "_" {
			return nil, nil, console.Usagef("--env %q: write NAME or NAME=VALUE, once for each variable", name)
		}
		if !hasValue {
			if _, isSet := os.LookupEnv(name); !isSet && c.Getenv(name) == "" {
				return nil, nil, console.Usagef("--env %s: the variable is not set; export it, or write %[1]s=VALUE", name)
			}
			text += "=" + c.Getenv(name)
		}
		env = append(env, text)
	}
	return env, locale, nil
}

func isPipe(w io.Writer) bool {
	file, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&fs.ModeNamedPipe != 0
}

func (c commands) runExec(ctx context.Context, cfg execrun.Config, run func(context.Context, execrun.Config) (int, error)) error {
	// The commands must be cancelled if the terminal closes, or if the reader of the output has had enough.
	if !signal.Ignored(syscall.SIGHUP) {
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}
	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE)
	defer signal.Stop(brokenPipe)

	bar := c.ProgressBar("preparing")
	defer bar.Close()
	cfg.Stdout, cfg.Stderr, cfg.Bar, cfg.PageHint = c.Out, bar.Above(c.Err), bar, c.PageHint
	if term.Of(c.Out) != nil {
		cfg.Stdout = bar.Above(c.Out)
	}
	cfg.ShowsLog = bar != nil && !isPipe(c.Out) // the reader of a pipe would print into those lines
	cfg.Say = func(line string) { fmt.Fprintln(cfg.Stderr, term.Printable(line)) }
	status, err := run(ctx, cfg)
	switch {
	case err != nil && ctx.Err() != nil:
		return &console.ExitError{Code: exitInterrupted, Err: err}
	case errors.Is(err, execrun.ErrOutputClosed):
		return &console.ExitError{Code: exitBrokenPipe}
	case err == nil && status != 0:
		return &console.ExitError{Code: status}
	}
	return err
}

// workingDir returns the working directory without links, as the nodes know it.
func workingDir() (string, error) {
	dir, err := localfile.RealPath(".")
	return localfile.Portable(dir), err
}
