package reserve

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestDefault(t *testing.T) {
	for size, want := range map[int64]int64{
		200 << 20: 50 << 20,
		1 << 30:   64 << 20,
		20 << 30:  1 << 30,
		10 << 40:  4 << 30,
	} {
		if got := Default(size); got != want {
			t.Errorf("Default(%d) = %d, want %d", size, got, want)
		}
	}
}

func TestLevel_FillAndFree(t *testing.T) {
	disk := catalog.Disk{Size: 1000, Reserve: 80}
	for _, step := range []struct {
		free int64
		want catalog.DiskLevel
	}{
		{180, catalog.DiskOK},
		{179, catalog.DiskLow},
		{80, catalog.DiskLow},
		{79, catalog.DiskFull},
		{40, catalog.DiskFull},
		{39, catalog.DiskExhausted},
		{49, catalog.DiskExhausted},
		{50, catalog.DiskFull},
		{89, catalog.DiskFull},
		{90, catalog.DiskLow},
		{189, catalog.DiskLow},
		{190, catalog.DiskOK},
		{0, catalog.DiskExhausted},
		{1000, catalog.DiskOK},
	} {
		disk.Free = step.free
		got := Level(disk)
		if got != step.want {
			t.Fatalf("Level(%+v) = %s, want %s", disk, got, step.want)
		}
		disk.Level = got
	}
}

func TestIsOutdated_FewReports(t *testing.T) {
	for _, size := range []int64{200 << 20, 10 << 40} {
		known := catalog.Disk{Size: size, Free: size, Reserve: Default(size)}
		reports := 0
		for latest := known; latest.Free >= 0; latest.Free -= size / 100_000 {
			latest.Level = Level(latest)
			if IsOutdated(known, latest) {
				known = latest
				reports++
			}
		}
		if reports > 500 || known.Level != catalog.DiskExhausted {
			t.Errorf("filling %d bytes took %d reports, and ended with %+v; want at most 500", size, reports, known)
		}
	}
}

func TestDescribe(t *testing.T) {
	disk := catalog.Disk{Level: catalog.DiskFull, Dir: "/data", Free: 66 << 20, Reserve: 64 << 20}
	want := "tablet server 3 has 66 MiB free on the volume of /data, but needs 72 MiB to be clear of its reserve of 64 MiB"
	if got := Describe(3, disk); got != want {
		t.Errorf("Describe() = %q, want %q", got, want)
	}
}
