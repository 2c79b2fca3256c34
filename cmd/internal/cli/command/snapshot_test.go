package command

import (
	"strings"
	"testing"
)

func TestOpenBackups_InvalidURL(t *testing.T) {
	for url, want := range map[string]string{
		"ftp://x": "must be a directory", "s3://": "BUCKET", "s3://b?colour=red": `unknown parameter "colour"`,
		"s3://b?endpoint=a b": "s3://b",
	} {
		if _, err := OpenBackupStore(url); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", url, err)
		}
	}

	if p, name, remote, err := OpenBackupFile("s3://b/some/where/c-1.stave?region=r"); err != nil || !remote ||
		name != "c-1.stave" || p.String() != "s3://b/some/where?region=r" {
		t.Errorf("%v %q %t %v", p, name, remote, err)
	}
	if _, _, remote, err := OpenBackupFile("s3://b/some/where"); !remote || err == nil {
		t.Errorf("openBackupFile(directory URL) error = %v, want an error because the URL does not name a backup", err)
	}
	if _, _, remote, err := OpenBackupFile("backup.stave"); remote || err != nil {
		t.Errorf("for a local file, remote = %t and err = %v, want false and nil", remote, err)
	}
}

func TestOpenBackups_ErrorsOmitSecrets(t *testing.T) {
	for _, url := range []string{
		"s3://key:hunter2@b/prefix",
		"s3://key:hunter2@b/c-1.stave",
		"s3://b/prefix?secret=hunter2",
		"S3://key:hunter2@b/c-1.stave",
		"https://key:hunter2@b/c-1.stave",
	} {
		_, storeErr := OpenBackupStore(url)
		_, _, _, fileErr := OpenBackupFile(url)
		for _, err := range []error{storeErr, fileErr} {
			if err == nil || strings.Contains(err.Error(), "hunter2") {
				t.Errorf("%s: error = %v, want one without the secret", url, err)
			}
		}
	}
}
