// Package command runs packs whose tasks are programs: binaries, or scripts whose interpreter is
// installed on the node's machine.
//
// A pack of kind "command" lists its tasks in package.json:
//
//	{
//		"name": "sums", "version": "1.0", "kind": "command",
//		"tasks": {
//			"sum": {
//				"argv": ["bin/sum-{os}-{arch}"],
//				"params": [{"name": "values", "type": "list[float]"}, {"name": "digits", "type": "int", "default": 2}]
//			},
//			"rows": {
//				"argv": ["wc", "-l", "--", "{file}"], "input": "argv", "output": "text",
//				"params": [{"name": "file", "type": "str"}]
//			}
//		}
//	}
//
// docs/reference/packs.md explains to pack authors how a program gets its arguments and returns
// its result. Package process starts the programs, each in its own process and folder.
//
// A pack with "calls": true has no tasks of its own. It runs the shell commands of pytasks exec: see
// Job and Outcome. The program of pytasks submit is such a command: see submitted.go.
//
// Start reading at Open. The folder example has a pack in C.
package command
