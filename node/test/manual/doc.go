// Package manual tests README.md and the pages in docs/, and generates the reference pages.
//
//	go test ./node/test/manual -run TestPages/guide/cache    run one page
//	make generate                                            update the generated pages
//
// # How a page is run
//
// A page runs from top to bottom as one bash script in an empty folder, with a "pytasks dev" node of
// its own at 127.0.0.1:8080. 127.0.0.1:9000 is free for the reader's server, and 127.0.0.1:9090 for
// Prometheus. Commands must not name other hosts. Python can import pytasks, unless the page starts
// nodes, or installs something with pip itself.
//
//   - Commands are indented blocks outside lists, and "sh" fences. Each must succeed, or start with
//     "!" and fail. "pytasks dev", "start" and "manager" never end, so only their flags are checked.
//     Targets of make are only looked up.
//   - A fence is a file if the paragraph before it starts with the file's name in backquotes and ends
//     with a colon.
//   - An "output" fence is compared with what the block of commands before it printed. Its lines must
//     appear together and in order. "…" stands for any text in a line, or alone for any lines.
//   - curl must get a status below 400, unless the output shows the error's "code" or its status.
//   - Other fences name their language, and "text" must not start with a command.
//
// # Marks
//
// A mark is an HTML comment on a line of its own, and applies to the next block. Directly below a
// heading, the first two apply to all blocks up to the next heading.
//
//	<!-- not run: REASON -->     only the flags are checked
//	<!-- run by TestDocker -->   another test runs the commands
//	<!-- starts nodes -->        the nodes really start, in place of the page's own
//	<!-- file: NAME -->          the fence is a file
//	<!-- run: COMMAND -->        a command that readers do not see; it needs no block
//
// # Links
//
// Links and their anchors are checked in all Markdown files. Other files name a page by its path from
// the root of the repository, or from their own folder.
package manual
