package sandbox

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// denied matches how the C library, Go and Node.js say that a file has another owner.
	denied = regexp.MustCompile(`(?i)permission denied|operation not permitted`)
	// deniedFile matches such errors that are about a file even if they name none, unlike the refusals
	// of servers.
	deniedFile = regexp.MustCompile(`\[Errno 13\]|: [Pp]ermission denied\s*$|\bEACCES\b|` +
		`readonly database|unable to open database file`)
	// absolutePath matches the start of an absolute path.
	absolutePath = regexp.MustCompile("(^|[ ('\"`‘])/")
	// reporter matches the path of a shell or script that reports an error: "/bin/sh: 1: ".
	reporter = regexp.MustCompile(`(^|: )/\S+: (\d+: |line \d+: )`)
)

// Hint returns a sentence without a full stop that explains an error of a task, or "" if the sandbox
// is not a likely cause. text is the error's message, or what the task printed last.
func (s *Sandbox) Hint(text string) string {
	if s == nil {
		return ""
	}
	lower := strings.ToLower(text)
	switch {
	case s.users.enabled() && s.account == nil && s.deniedInShared(text):
		return "This node runs as root, so each process of a task has a user of its own, and cannot change a file " +
			"in a --task-write folder that another user created. To run all tasks as one account, start the node " +
			"with --task-user NAME, and give the files to that account"
	case s.account != nil && s.deniedInShared(text):
		return "On this node, tasks run as the account of --task-user, " + s.account.name + ". It needs rights to the " +
			"files in a --task-write folder, and not only to the folder"
	case s.usesLandlock(!s.tasksShareUser()) && s.landlock.blocksRenames() &&
		(strings.Contains(lower, "cross-device link") || strings.Contains(text, "EXDEV")):
		return "Before Linux 5.19, the sandbox cannot allow renaming or linking a file from one folder to another. " +
			"Copy it instead, as shutil.move and mv do, or use a newer kernel"
	case s.tasksShareUser() && s.seccomp && s.landlock.ignoresTruncate() &&
		strings.Contains(lower, "function not implemented") && strings.Contains(lower, "truncate"):
		return "Before Linux 6.2, the sandbox cannot allow truncating a file by its name. " +
			"Open it for writing and use ftruncate, or use a newer kernel"
	}
	return ""
}

// deniedInShared reports whether a line of text is a permission error that may be about a file in
// Config.Write. SQLite names no file, and a relative path could be anywhere.
func (s *Sandbox) deniedInShared(text string) bool {
	if len(s.cfg.Write) == 0 {
		return false
	}
	for line := range strings.Lines(text) {
		named := func(path string) bool { return strings.Contains(line, path) || strings.Contains(line, s.resolve(path)) }
		if denied.MatchString(line) && slices.ContainsFunc(s.cfg.Write, named) ||
			deniedFile.MatchString(line) && !absolutePath.MatchString(reporter.ReplaceAllString(line, " ")) {
			return true
		}
	}
	return false
}
