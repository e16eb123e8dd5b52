package wire

// Environment describes the Python packages that a release has brought from the machine of its sender.
type Environment struct {
	ID       string `json:"id" doc:"Changes with the content of any package, and with the version of Python."`
	Python   string `json:"python" doc:"The sender's version of Python."`
	Platform string `json:"platform" doc:"The sender's platform, such as linux/amd64."`
	Size     int64  `json:"size" doc:"Of the packages and the interpreter, in bytes."`
}

// EnvironmentParts is the body of POST /environments/check.
type EnvironmentParts struct {
	Platform string            `json:"platform" doc:"The sender's platform, such as linux/amd64."`
	Parts    []EnvironmentPart `json:"parts"`
}

// EnvironmentPart is a tar file with the installed files of one package, or one large file.
type EnvironmentPart struct {
	Name   string `json:"name,omitempty"`
	SHA256 string `json:"sha256"`
	Size   int64  `json:"size" doc:"In bytes."`
	Native bool   `json:"native,omitempty" doc:"It has compiled code, which is useless on other platforms."`
	File   bool   `json:"file,omitempty" doc:"It is one large file of the package, which nodes do not unpack."`
}

// MissingParts is the answer to POST /environments/check.
type MissingParts struct {
	Missing []string `json:"missing" doc:"The SHA-256 of each part to upload."`
	Level   uint32   `json:"level,omitempty" doc:"The cluster level. From 5 on, large files may be parts of their own."`
	Owners  []string `json:"owners,omitempty" doc:"What a list of models must name as its owners, for this caller."`

	Platforms []Platform `json:"platforms,omitempty" doc:"Those of the nodes, each once, from cluster level 5 on."`
}

// Platform says which compiled code some nodes can run.
type Platform struct {
	Name    string   `json:"name" doc:"Such as linux/amd64."`
	Libc    string   `json:"libc,omitempty" doc:"The version of glibc, such as 2.36, or musl."`
	Pythons []string `json:"pythons,omitempty" doc:"The minor versions of Python that the nodes have, such as 3.12."`
	GPUs    bool     `json:"gpus,omitempty" doc:"The nodes have GPUs."`
	CUDA    string   `json:"cuda,omitempty" doc:"The newest CUDA that their driver supports, such as 12.4, from cluster level 6 on."`
}
