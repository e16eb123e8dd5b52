package machine

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
)

func mockSMI(t *testing.T, script string) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "nvidia-smi"), []byte("#!/bin/sh\n"+script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
}

func TestReadCards(t *testing.T) {
	mockSMI(t, `case $1 in
--query-gpu=index,uuid,utilization.gpu,memory.used,memory.total,compute_mode) echo '0, GPU-11aa, 35, 2048, 8192, Default
1, GPU-22bb, [N/A], [Insufficient Permissions], [Not Supported], [N/A]
2, GPU-33cc, 0, 1, 8192, Exclusive_Process
WARNING: infoROM is corrupted at gpu 0000:3B:00.0';;
--query-compute-apps=gpu_uuid,pid,used_memory) echo 'GPU-11aa, 70, 2000
GPU-11aa, 71, 0
GPU-22bb, 72, [N/A]
GPU-33cc, [N/A], [N/A]';;
esac`)
	got, err := ReadCards(t.Context(), []string{"2", "GPU-11", "1", "MIG-44dd", "7"})
	want := []Card{
		{Name: "2", Memory: 1 << 20, TotalMemory: 8 << 30, Exclusive: true, Sizes: map[int]int64{}},
		{Name: "GPU-11", Busy: 0.35, Memory: 2 << 30, TotalMemory: 8 << 30, PIDs: []int{70, 71},
			Sizes: map[int]int64{70: 2000 << 20, 71: 0}},
		{Name: "1", PIDs: []int{72}, Sizes: map[int]int64{}}, {Name: "MIG-44dd"}, {Name: "7"},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
	mockSMI(t, "echo 'Failed to initialize NVML: Driver/library version mismatch'; exit 18")
	if _, err := ReadCards(t.Context(), []string{"0"}); err == nil || !strings.Contains(err.Error(), "version mismatch") {
		t.Errorf("got %v, want what nvidia-smi has said", err)
	}
}

func TestCUDA(t *testing.T) {
	for script, want := range map[string]string{
		"echo '<driver_version>550.54.15</driver_version><cuda_version>12.4</cuda_version>'":      "12.4",
		"echo '<cuda_version>Deprecated</cuda_version><cuda_umd_version>13.4</cuda_umd_version>'": "13.4",
		"echo '<cuda_version>N/A</cuda_version>'":                                                 "",
		"exit 9": "",
	} {
		mockSMI(t, script)
		if got := CUDA(time.Minute); got != want {
			t.Errorf("%s: got %q, want %q", script, got, want)
		}
	}
	mockSMI(t, "exec /bin/sleep 3600")
	if got := CUDA(time.Millisecond); got != "" {
		t.Errorf("a driver that hangs: got %q, want nothing", got)
	}
}
