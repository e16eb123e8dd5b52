package wire

import "time"

// The values of OutputPart.Stream.
const (
	OutputStdout     = "stdout"
	OutputStderr     = "stderr"
	OutputSuperseded = "superseded"
	OutputNotice     = "notice"
	OutputRestart    = "restart"
	OutputCheckpoint = "checkpoint"
)

// Output is the answer to GET /task/:id/output.
type Output struct {
	LeftOut int64        `json:"left_out,omitempty" doc:"About how many bytes before these parts were not kept."`
	Parts   []OutputPart `json:"parts"`
	After   string       `json:"after" doc:"The ?after= of the next request."`
	End     bool         `json:"end,omitempty" doc:"The task has finished, and there is no more output."`
	Pending string       `json:"pending_reason,omitempty" doc:"Why the program does not run."`
}

// OutputPart is a piece of the output of a submitted program.
type OutputPart struct {
	Stream string `json:"stream" enum:"stdout,stderr,superseded,notice,restart,checkpoint" doc:"superseded is the stdout of an attempt whose work was repeated. notice and restart are sentences of the node. A restart repeats what follows the last checkpoint."`
	Data   []byte `json:"base64"`
}

// ProgramFilesName is the file of a submitted program's task that has its ProgramFiles.
const ProgramFilesName = "pytasks-files.json"

// MaxProgramFiles limits ProgramFiles.Files.
const MaxProgramFiles = 10_000

// CommitVariable has Run.Commit in the environment of a submitted program.
const CommitVariable = "PYTASKS_COMMIT"

// ProgramFiles lists the files that a submitted program has written in its folder.
type ProgramFiles struct {
	Root    string        `json:"root"`               // the folder, on the machine that has submitted it
	Dir     string        `json:"dir"`                // the working directory there
	InPlace bool          `json:"in_place,omitempty"` // the program writes to Root itself; the list is empty
	Count   int           `json:"count"`
	Bytes   int64         `json:"bytes"`
	Files   []ProgramFile `json:"files,omitempty"` // the MaxProgramFiles newest ones, by path
	// Blocks has their content by path, as places in the stream that Parts are the pieces of. Saves of 0.5.0 lack both.
	Blocks map[string][]ProgramBlock `json:"blocks,omitempty"`
	Parts  []File                    `json:"parts,omitempty"`
	// Sample has some files of the submitted folder, by which a copy of that can be recognized. Size and SHA256 are those
	// of each file's first block.
	Sample []ProgramFile `json:"sample,omitempty"`
}

// ProgramFile is one of ProgramFiles.
type ProgramFile struct {
	Path   string `json:"path"`
	Size   int64  `json:"size"`
	SHA256 string `json:"sha256,omitempty"`

	Modified time.Time `json:"modified,omitzero"`
}

// ProgramBlock is up to 4 MiB of a ProgramFile.
type ProgramBlock struct {
	SHA256 string `json:"sha256"`
	Size   int64  `json:"size"`
	Offset int64  `json:"offset"` // in the stream of ProgramFiles.Parts
}
