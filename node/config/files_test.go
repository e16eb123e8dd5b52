package config

import "testing"

func TestFileLimit(t *testing.T) {
	const gib = 1 << 30
	for name, tt := range map[string]struct {
		cfg                  Config
		budget, file, upload int64
	}{
		"an unknown disk": {file: gib, upload: 32 * gib},
		"a small disk":    {budget: gib, file: gib, upload: 32 * gib},
		"a large disk":    {budget: 400 * gib, file: 100 * gib, upload: 200 * gib},
		"a low limit":     {cfg: Config{MaxFile: 5}, budget: 400 * gib, file: 5, upload: 32 * gib},
		"a high limit":    {cfg: Config{MaxFile: 8 * gib}, budget: gib, file: 8 * gib, upload: 256 * gib},
		"a quota":         {cfg: Config{MaxUserUploadBytes: gib}, budget: 400 * gib, file: 100 * gib, upload: gib},
	} {
		file := tt.cfg.FileLimit(tt.budget)
		if upload, _ := tt.cfg.UploadQuotaFor(tt.budget); file != tt.file || upload != tt.upload {
			t.Errorf("%s: got %d for a file and %d for a user, want %d and %d", name, file, upload, tt.file, tt.upload)
		}
	}
}
