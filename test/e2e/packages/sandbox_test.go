// Package packages tests the release artifacts in dist/. The tests run in their own namespaces and
// do not change the host.
package packages

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// program is the path, inside the sandbox, of the release binary for this machine's architecture.
const program = "/mnt/stave-linux-" + runtime.GOARCH

// sandbox reruns the calling test as PID 1 in new namespaces. The rerun has its own network and a
// throwaway overlay of the host's files. Inside the sandbox, the function returns true. Outside the
// sandbox, it waits for the rerun to finish and returns false. If there is a wrapper, it is the
// command that executes the rerun.
func sandbox(t *testing.T, wrapper ...string) bool {
	t.Helper()
	if dir := os.Getenv(sandboxVariable); dir != "" {
		enter(t, dir)
		return true
	}
	if os.Geteuid() != 0 {
		t.Skip("creating namespaces requires root")
	}

	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	args := slices.Concat(wrapper, []string{self, "-test.run=^" + t.Name() + "$", "-test.v", "-test.timeout=10m"})
	c := exec.Command(args[0], args[1:]...)
	c.Env = append(os.Environ(), sandboxVariable+"="+t.TempDir())
	c.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWPID | syscall.CLONE_NEWUTS,
	}

	out, err := c.CombinedOutput()
	if errors.Is(err, syscall.EPERM) {
		t.Skipf("cannot create namespaces: %v", err)
	}

	t.Logf("%s", out)
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(out), "--- SKIP: "+t.Name()+" ") {
		t.SkipNow()
	}
	return false
}

// sandboxVariable names the environment variable that is set only inside the sandbox.
const sandboxVariable = "STAVE_SANDBOX"

// enter switches to the overlay, in which /mnt is dist/ and /srv is deploy/.
func enter(t *testing.T, dir string) {
	t.Helper()
	built, err := filepath.Abs("../../../dist")
	if err != nil {
		t.Fatal(err)
	}

	root := dir + "/root"
	do := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	do(syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	do(syscall.Mount("none", dir, "tmpfs", 0, ""))
	for _, d := range []string{"/upper", "/work", "/root"} {
		do(os.Mkdir(dir+d, 0o755))
	}

	do(syscall.Mount("overlay", root, "overlay", 0, fmt.Sprintf("lowerdir=/,upperdir=%s/upper,workdir=%s/work", dir, dir)))
	do(syscall.Mount(built, root+"/mnt", "", syscall.MS_BIND, ""))
	do(syscall.Mount(filepath.Join(built, "../deploy"), root+"/srv", "", syscall.MS_BIND, ""))
	do(syscall.Mount("/dev", root+"/dev", "", syscall.MS_BIND|syscall.MS_REC, ""))
	do(syscall.Mount("none", root+"/proc", "proc", 0, ""))
	do(syscall.Mount("none", root+"/run", "tmpfs", 0, ""))
	t.Chdir(root)

	// A container runtime cannot run in a chroot.
	do(syscall.PivotRoot(".", "."))
	do(syscall.Unmount(".", syscall.MNT_DETACH))
	t.Setenv("TMPDIR", "/tmp")
	run(t, "ip", "link", "set", "lo", "up")
}

// run runs a command that must succeed and returns its output.
func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// probe sends an HTTP probe. Like a kubelet, it neither presents nor verifies a certificate.
func probe(url string) error {
	c := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
	}}
	r, err := c.Get(url)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if text, err := io.ReadAll(r.Body); err != nil || r.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s, %v", r.Status, text, err)
	}
	return nil
}
