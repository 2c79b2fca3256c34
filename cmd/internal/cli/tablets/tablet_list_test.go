package tablets

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func TestFreeText(t *testing.T) {
	t.Parallel()
	for want, disk := range map[string]*pb.Disk{
		"":              nil,
		"3 GiB":         {FreeBytes: 3 << 30},
		"48 MiB (full)": {FreeBytes: 48 << 20, Level: pb.DiskLevel_DISK_LEVEL_FULL},
	} {
		if got := freeText(disk); got != want {
			t.Errorf("freeText(%v) = %q, want %q", disk, got, want)
		}
	}
}
