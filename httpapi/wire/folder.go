package wire

// FolderRules is the answer to GET /folders.
type FolderRules struct {
	MaxBytes   int64    `json:"max_bytes" doc:"The size of the largest folder that this node takes."`
	MaxEntries int      `json:"max_entries" doc:"How many files, folders and links it may have."`
	MaxData    int      `json:"max_data" doc:"How many data folders may go along with it. It is 0 below cluster level 6."`
	Opened     []string `json:"opened" doc:"The folders that tasks may read on this node, beside those of the system."`
	Shared     []string `json:"shared" doc:"Those that they may also write to."`
}

// FolderCommitted is the answer to PUT /folders/{version}.
type FolderCommitted struct {
	Missing []string `json:"missing,omitempty" doc:"The SHA-256 of blocks that no node has. Send them, and ask again."`
	InPlace bool     `json:"in_place,omitempty" doc:"All nodes have the caller's own folder, and tasks will use that."`
}
