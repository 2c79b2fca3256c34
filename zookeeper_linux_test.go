package stave_test

import (
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/testing/testsize"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

// Responses that are still in the socket when a session is no longer renewed would keep a slow client
// connected after the session has expired.
func TestZooKeeper_DiscardsUnsentData(t *testing.T) {
	testsize.FullOnly(t)
	t.Parallel()
	s := start(t, stave.Config{ZooKeeper: stave.ZooKeeperConfig{Addr: "127.0.0.1:0"}})
	dial := func() net.Conn { return must(new(net.Dialer).DialContext(t.Context(), "tcp", s.ZooKeeperAddr()))(t) }
	z := must(zk.Connect(dial(), zk.Session{Timeout: time.Minute}))(t)
	defer z.Close()
	must(z.Do(zk.Create("/large", make([]byte, 8<<20), zk.Persistent)))(t)

	slow := dial()
	defer slow.Close()
	must(slow.Write(zk.Encode(zk.Encode(int32(0), int64(0), int32(12_000), int64(0), make([]byte, 16)))))(t)
	must(io.ReadFull(slow, make([]byte, 40)))(t)
	must(slow.Write(zk.Encode(zk.Encode(int32(1), int32(4), "/large", false))))(t)
	must(slow.Read(make([]byte, 1)))(t)
	for connected := true; connected; time.Sleep(100 * time.Millisecond) {
		probe := dial()
		must(io.WriteString(probe, "mntr"))(t)
		connected = strings.Contains(string(must(io.ReadAll(probe))(t)), "zk_num_alive_connections\t2")
		_ = probe.Close()
	}
	if n, err := io.Copy(io.Discard, slow); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client read %d bytes and error %v, want the connection to be reset", n, err)
	}
}
