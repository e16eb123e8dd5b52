// Command pytasks uses a cluster of Linux nodes. On Windows, it has only the client's commands.
package main

import "pytasks/node/cli/clientonly"

func main() { clientonly.Main() }
