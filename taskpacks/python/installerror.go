package python

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"regexp"
	"strings"

	"pytasks/taskpacks/transcript"
)

// This file explains why an installer or an import has failed.

// installHint says what to do if the output of an installer matches.
type installHint struct {
	output *regexp.Regexp
	hint   string
	uv     string // the hint for uv, if it differs
	index  bool   // it does not apply to a pack that brings its wheels
}

const (
	pipLogin = "Installers do not read ~/.netrc: put the user and the password into the address of the index, in " +
		"pip.conf or PIP_INDEX_URL"
	uvLogin = "Installers do not read ~/.netrc: put the user and the password into the address of the index, in " +
		"uv.toml or UV_DEFAULT_INDEX"
)

// notFound matches if an installer found no version of a package at all.
var notFound = regexp.MustCompile(`from versions: none|was\s+not\s+found\s+in\s+the`)

// installHints has the most specific hints first.
var installHints = []installHint{
	{
		output: regexp.MustCompile(`No module named '?(ensurepip|venv)|ensurepip is (not|disabled)`),
		hint:   "Install pip or uv on this node. On Debian and Ubuntu, run: apt install python3-venv",
	},
	{
		output: regexp.MustCompile(`(?i)cross-device\s+link`),
		hint: "Before Linux 5.19, the sandbox cannot let programs move files between folders. Upgrade the kernel, or " +
			"put built wheels into the folder " + wheelsDir + " of the pack and let the node use pip",
	},
	{
		output: regexp.MustCompile(`(?i)40[13]\s+(client )?(error|unauthorized|forbidden)|error:? 40[13]\b|netrc`),
		hint:   "The package index wants a login. " + pipLogin,
		uv:     "The package index wants a login. " + uvLogin,
	},
	{
		output: regexp.MustCompile(`CERTIFICATE_VERIFY_FAILED|invalid\s+peer\s+certificate|TLS CA certificate bundle`),
		hint:   "This node does not trust the certificate of the package index. Set PIP_CERT for the node, or cert in pip.conf",
		uv:     "This node does not trust the certificate of the package index. Set SSL_CERT_FILE for the node",
	},
	{
		output: regexp.MustCompile(`Permission\s+denied(: '|'\)|\s+\(os\s+error)|is ignored(:|\.) .*non-existing path`),
		hint: "Installers run in the sandbox. If they need a file of this node, allow it with --task-read, and make " +
			"it readable for the user of tasks",
	},
	{
		output: regexp.MustCompile(
			`NewConnectionError|ConnectTimeout|ProxyError|Name or service not known|dns error|client error \(Connect\)`),
		hint: "This node cannot reach the package index. Set PIP_INDEX_URL or HTTPS_PROXY for the node, or put the " +
			"packages into the folder " + wheelsDir + " of the pack",
		uv: "This node cannot reach the package index. Set UV_DEFAULT_INDEX or HTTPS_PROXY for the node, or put the " +
			"packages into the folder " + wheelsDir + " of the pack",
	},
	{ // pip says no more than this if an index answers 401 or 403
		output: notFound, index: true,
		hint: "Check the name, and whether the package index wants a login. " + pipLogin,
		uv:   "Check the name, and whether the package index wants a login. " + uvLogin,
	},
	{
		output: notFound,
		hint:   "The pack has a folder " + wheelsDir + ", so nodes download nothing. Add a wheel for this node's Python to it",
	},
}

// libraryHint says what to do if a message is about a shared library that cannot be loaded. Otherwise,
// it returns "".
func libraryHint(message string) string {
	switch {
	case strings.Contains(message, "failed to map segment"):
		return `the node's data directory may be on a file system that is mounted with "noexec": mount it with ` +
			`"exec", or pass another --data-dir. If it is not, the task needs a higher memory limit`
	case strings.Contains(message, "cannot open shared object file"), strings.Contains(message, "Error loading shared library"):
		return "install the library on the node, or if it is found through LD_LIBRARY_PATH, start the node with " +
			"--task-env LD_LIBRARY_PATH"
	}
	return ""
}

// gpuHint is like libraryHint for an import that needs a GPU.
func gpuHint(message string) string {
	if !transcript.LacksGPU(message) {
		return ""
	}
	return "nodes import a pack without GPUs to find its tasks: use the GPU only inside a task with gpu=1, for " +
		"example in a function with @functools.lru_cache that loads the model"
}

// causes match the line in the output of pip or uv that says what went wrong, best first. uv breaks
// long lines, and indents the rest.
var causes = []*regexp.Regexp{
	regexp.MustCompile(`(?m)^ERROR: (No matching distribution .*)$`),
	regexp.MustCompile(`(?m)^ +(?:╰─▶|cause:) (.*(?:\n {4,}.*)*)$`),
	regexp.MustCompile(`(?m)^(?:ERROR|error): (.*)$`),
	regexp.MustCompile(`(?m)^(.*\S.*)\s*\z`), // the last line
}

// installError describes in a few lines why an installer failed. It writes the whole output to a
// file.
func (b *builder) installError(argv []string, err error, output []byte) error {
	file, command := b.path+logSuffix, strings.Join(argv, " ")
	if len(bytes.TrimSpace(output)) == 0 {
		return fmt.Errorf("install %s: %s: %w", b.required, command, err)
	}
	text := "install " + b.required + ": "
	for _, c := range causes {
		if found := c.FindSubmatch(output); found != nil {
			text += strings.TrimSuffix(strings.Join(strings.Fields(string(found[1])), " "), ".")
			break
		}
	}
	if hint := b.hint(output); hint != "" {
		text += ".\n" + hint
	}
	if b.lacking != "" {
		text += ".\nNothing would need to be installed if the node's Python had all dependencies, but " + b.lacking
	}
	if b.pack != "" { // not a single wheel for substitute.go
		text += ".\nTo send the packages of your machine instead, use environment=\"local\" or --environment local"
	}
	if b.packages != nil {
		text += ".\nEvery node installs the versions that were chosen when the pack was installed"
	}
	if os.WriteFile(file, fmt.Appendf(nil, "%s\n%s\n%v\n", command, output, err), 0o600) == nil {
		text += ".\nThe whole output is in " + file
	}
	return fmt.Errorf("%s: %w", text, err)
}

// hint says what to do about the output of an installer, or returns "".
func (b *builder) hint(output []byte) string {
	if hint := libraryHint(string(output)); hint != "" {
		return strings.ToUpper(hint[:1]) + hint[1:]
	}
	for _, h := range installHints {
		if !h.output.Match(output) || h.index && b.hasWheels() {
			continue
		}
		if b.uv != "" {
			return cmp.Or(h.uv, h.hint)
		}
		return h.hint
	}
	return ""
}
