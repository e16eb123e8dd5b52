package secret

import "io/fs"

func belongsToRoot(fs.FileInfo) bool { return false }
