package config

import "pytasks/taskpacks/sandbox"

// Sandbox returns the configuration of the node's sandbox. work is the folder for the files of
// running tasks. private are more paths that tasks must not use; empty ones are ignored.
func (c *Config) Sandbox(work string, private ...string) sandbox.Config {
	env, _ := c.TaskEnv.Resolve()
	box := sandbox.Config{
		Read: c.TaskRead, Write: c.TaskWrite, Env: env, Dir: work, User: c.TaskUser,
		GPUs: c.GPUs > 0, Strict: c.Isolation == IsolationRequire,
	}
	for _, path := range append([]string{
		c.DataDir, c.DataPool, c.BackupDir, c.SecretFile, c.TLSKey, c.HTTPTLSKey, c.JWTPrivateKey,
	}, private...) {
		if path != "" {
			box.Private = append(box.Private, path)
		}
	}
	return box
}
