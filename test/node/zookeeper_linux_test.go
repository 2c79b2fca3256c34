package node

import (
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/testing/testkit"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

// Responses that are still in the socket when a session is no longer renewed would keep a slow client
// connected after the session has expired.
func TestZooKeeper_DiscardsUnsentData(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	s := start(t, stave.Config{ZooKeeper: stave.ZooKeeperConfig{Addr: "127.0.0.1:0"}})
	dial := func() net.Conn {
		return testkit.Must(new(net.Dialer).DialContext(t.Context(), "tcp", s.ZooKeeperAddr()))(t)
	}

	z := testkit.Must(zk.Connect(dial(), zk.Session{Timeout: time.Minute}))(t)
	defer z.Close()

	testkit.Must(z.Do(zk.Create("/large", make([]byte, 8<<20), zk.Persistent)))(t)

	slow := dial()
	defer slow.Close()

	testkit.Must(slow.Write(zk.Encode(zk.Encode(int32(0), int64(0), int32(12_000), int64(0), make([]byte, 16)))))(t)
	testkit.Must(io.ReadFull(slow, make([]byte, 40)))(t)
	testkit.Must(slow.Write(zk.Encode(zk.Encode(int32(1), int32(4), "/large", false))))(t)
	testkit.Must(slow.Read(make([]byte, 1)))(t)
	for connected := true; connected; time.Sleep(100 * time.Millisecond) {
		probe := dial()
		testkit.Must(io.WriteString(probe, "mntr"))(t)
		connected = strings.Contains(string(testkit.Must(io.ReadAll(probe))(t)), "zk_num_alive_connections\t2")
		_ = probe.Close()
	}

	if n, err := io.Copy(io.Discard, slow); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client read %d bytes and error %v, want the connection to be reset", n, err)
	}
}
