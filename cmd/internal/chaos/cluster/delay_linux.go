package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// delayTable contains the delay of each link.
type delayTable map[flow]time.Duration

// flow identifies the packets of one link.
type flow struct{ source, destination netip.Addr }

// delayLine captures the TCP packets that arrive at the router and sends them on after the delay of
// their link. It does the work of the netem queueing discipline, which many kernels lack and which
// a user namespace cannot load.
type delayLine struct {
	table   atomic.Pointer[delayTable]
	capture *os.File
	send    int // a raw IP socket
	running sync.WaitGroup
}

type delayedPacket struct {
	data []byte
	due  time.Time
}

const (
	// delayQueue is the number of packets that a link holds. Like a real queue, it drops any more.
	delayQueue = 4096
	// An IPv4 header and a TCP header each have at least minHeader bytes.
	minHeader = 20
)

// newDelayLine must be called in the router's namespace.
func newDelayLine() (*delayLine, error) {
	ipv4 := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_IP))
	capture, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(ipv4))
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}

	d := &delayLine{capture: os.NewFile(uintptr(capture), "packet socket")}
	if err := unix.SetsockoptInt(capture, unix.SOL_SOCKET, unix.SO_RCVBUF, 16<<20); err != nil {
		return nil, errors.Join(fmt.Errorf("open the sockets for delayed packets: %w", err), d.capture.Close())
	}

	d.send, err = unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open the sockets for delayed packets: %w", err), d.capture.Close())
	}

	d.table.Store(&delayTable{})
	d.running.Go(d.receive)
	return d, nil
}

func (d *delayLine) receive() {
	queues := map[flow]chan delayedPacket{}
	for buf := make([]byte, 64<<10); ; {
		n, err := d.capture.Read(buf)
		if errors.Is(err, os.ErrClosed) {
			break
		}
		if n < 2*minHeader || buf[9] != unix.IPPROTO_TCP {
			continue
		}

		link := flow{source: netip.AddrFrom4([4]byte(buf[12:])), destination: netip.AddrFrom4([4]byte(buf[16:]))}
		delay := (*d.table.Load())[link]
		if delay == 0 {
			continue // the kernel has forwarded the packet
		}
		if queues[link] == nil {
			queue := make(chan delayedPacket, delayQueue)
			queues[link] = queue
			d.running.Go(func() { d.forward(queue, link.destination) })
		}

		select {
		case queues[link] <- delayedPacket{data: slices.Clone(buf[:n]), due: time.Now().Add(delay)}:
		default:
		}
	}

	for _, queue := range queues {
		close(queue)
	}
}

func (d *delayLine) forward(queue <-chan delayedPacket, to netip.Addr) {
	for p := range queue {
		time.Sleep(time.Until(p.due))
		setChecksum(p.data)
		_ = unix.Sendto(d.send, p.data, 0, &unix.SockaddrInet4{Addr: to.As4()}) // a rule dropped it
	}
}

// setChecksum computes the TCP checksum of an IPv4 packet (RFC 9293, section 3.1). Senders leave
// that to the network device, and a veth device omits it.
func setChecksum(packet []byte) {
	segment := packet[4*(packet[0]&0xf):]
	binary.BigEndian.PutUint16(segment[16:], 0)
	sum := uint32(unix.IPPROTO_TCP + len(segment))
	for _, part := range [][]byte{packet[12:20], segment} {
		for i, b := range part {
			sum += uint32(b) << (8 * (1 - i%2))
		}
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	binary.BigEndian.PutUint16(segment[16:], ^uint16(sum))
}

// close delivers the packets that are in flight, and closes the sockets.
func (d *delayLine) close() error {
	err := d.capture.Close()
	d.running.Wait()
	return errors.Join(err, unix.Close(d.send))
}
