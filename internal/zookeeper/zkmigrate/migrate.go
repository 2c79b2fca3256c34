package zkmigrate

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/dnscache"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// MigrateOptions configure Migrate and Abort.
type MigrateOptions struct {
	ImportOptions
	// From lists the addresses that ZooKeeper's clients use.
	From        []string
	Credentials Credentials
	// ConnectTimeout limits the time to open a session in ZooKeeper.
	ConnectTimeout time.Duration
	// Once makes Migrate return as soon as Stave has caught up.
	Once bool
	// CutOver, if not nil, makes Migrate stop ZooKeeper and let Stave serve. It is called first, with a description
	// of what will happen, and can decline by returning an error.
	CutOver func(description string) error
	// Manual makes the operator stop ZooKeeper even if a reconfiguration could.
	Manual bool
}

const (
	reportInterval = 5 * time.Second
	// announceTime is how long ZooKeeper keeps committing after the reconfiguration. A client can only read the new
	// addresses when its own writes are not stuck.
	announceTime = 500 * time.Millisecond
	// quietTime is how long a blocked ZooKeeper must go without a transaction.
	quietTime = time.Second
	// stopValidity is how long a later command trusts that a stopped ZooKeeper has not run in the meantime.
	stopValidity = 5 * time.Minute
	// commitTimeout limits the wait for one of the command's own transactions.
	commitTimeout = 15 * time.Second
	maxAttempts   = 10
)

type migration struct {
	*replica
	observation
	o     MigrateOptions
	names *dnscache.Cache
	tasks sync.WaitGroup
	// writing is the context of all writes to Stave. A failed attempt to fence must not cancel one of them.
	writing context.Context // see above
}

func (m *migration) flushAll(context.Context) error { return m.flush(m.writing, false) }

func (m *migration) flushAndStop(context.Context) error {
	m.locked(func() { m.ending = true })
	return m.flush(m.writing, true)
}

// Migrate makes Stave follow a running ensemble. Unless o.Once or o.CutOver is set, it runs until ctx is done.
// It can be interrupted at any point, and continues from the state that Stave has recorded.
func Migrate(ctx context.Context, to *Stave, o MigrateOptions) (*Summary, error) {
	m, im, err := loadMigration(ctx, to, o)
	if err != nil {
		return nil, err
	}
	defer m.names.Close()
	defer m.tasks.Wait()

	o = m.o
	switch stopped := im.GetPhase() == pb.ImportPhase_IMPORT_PHASE_STOPPED; {
	case im.GetPhase() == pb.ImportPhase_IMPORT_PHASE_FINISHED && slices.Equal(m.source.From, o.From):
		switch s, err := to.summary(ctx); {
		case err != nil:
			return nil, err
		case !m.ensemble.hasLeader(ctx, m.names):
			m.Log("the migration has finished already; nothing was changed")
			return s, nil
		case !s.empty():
			return nil, rejectf(catalog.ErrZnodeConflict, "a migration from this ensemble has finished, but ZooKeeper has a "+
				"leader again, and both can accept writes: stop ZooKeeper, or after a rollback, migrate to an empty cluster")
		}
		m.source = sourceRecord{}
	case o.CutOver == nil && (stopped || m.source.Fenced):
		return nil, rejectf(catalog.ErrZnodeConflict, "a cut-over was interrupted: finish it with --cut-over, or undo it "+
			"with --abort")
	case stopped && im.GetStoppedMs() < stopValidity.Milliseconds() && slices.Equal(m.source.From, o.From):
		if m.source.Manual != "" && m.ensemble.hasLeader(ctx, m.names) {
			break // only an observer notices that ZooKeeper has committed more
		}
		m.token = im.GetToken()
		if err := o.CutOver("Stave has all of ZooKeeper's transactions, and will serve its clients."); err != nil {
			return nil, err
		}
		if m.awaitStopped(ctx, func() bool { return true }) && !m.ensemble.hasLeader(ctx, m.names) {
			return m.serve(ctx)
		}
	}

	if err := m.run(ctx); err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		if m.source.Fenced && !errors.Is(err, errTakenOver) {
			m.Log("ZooKeeper may be out of service: run this command again, or replace --cut-over with --abort")
		}
		return nil, err
	}
	if o.CutOver == nil {
		return to.summary(ctx)
	}
	return m.serve(ctx)
}

func loadMigration(ctx context.Context, to *Stave, o MigrateOptions) (*migration, *pb.GetZnodeImportResponse, error) {
	o.From = zk.FormatServers(o.From)
	o.needsPort = o.CutOver != nil
	m := &migration{replica: newReplica(to, o.Log), o: o, writing: ctx, names: newNames(net.DefaultResolver.LookupHost)}
	im, err := to.importState(ctx)
	if err != nil {
		return nil, nil, err
	}

	m.readSource(im)
	if im.GetPhase() == pb.ImportPhase_IMPORT_PHASE_FINISHED {
		m.source.Fenced = false
	}
	if m.source.Fenced && !slices.Equal(m.source.From, o.From) {
		return nil, nil, rejectf(catalog.ErrInvalidArgument, "--from is %s, but the interrupted cut-over used %s",
			strings.Join(o.From, ","), strings.Join(m.source.From, ","))
	}

	m.ensemble, err = parseEnsemble(m.source.Config, m.source.Host)
	return m, im, err
}

func (m *migration) serve(ctx context.Context) (*Summary, error) {
	if err := m.finish(ctx); err != nil {
		return nil, err
	}
	m.Log("Stave is serving; shut down ZooKeeper, and configure clients with Stave's addresses before they restart")
	return m.stave.summary(ctx)
}

// background returns a context for tasks that run alongside the caller. If a task fails, the context is canceled
// with its error. The stop function cancels the context, and waits for the tasks.
func background(parent context.Context) (ctx context.Context, start func(func() error), stop func()) {
	var tasks sync.WaitGroup
	ctx, cancel := context.WithCancelCause(parent)
	start = func(task func() error) {
		tasks.Go(func() {
			if err := task(); err != nil {
				cancel(err)
			}
		})
	}
	return ctx, start, func() { cancel(nil); tasks.Wait() }
}

// run mirrors ZooKeeper, and stops it if that is requested.
func (m *migration) run(parent context.Context) (err error) {
	ctx, start, stop := background(parent)
	defer func() {
		if err != nil {
			err = cmp.Or(context.Cause(ctx), err)
		}
		stop()
	}()

	// A fenced ensemble has no leader until this command votes, so the mirror can only start after that.
	m.writing = ctx
	resumed := m.source.Fenced
	if !resumed {
		if err := m.survey(ctx); err != nil {
			return err
		}
	}

	m.names.Track(slices.Concat(m.o.From, m.ensemble.voterAddrs(), m.ensemble.clientAddrs()))
	start(func() error { m.observe(ctx); return nil })
	if !resumed {
		if err := sequence(ctx, m.catchUp, m.checkTree); err != nil {
			return err
		}
	}
	if err := sequence(ctx, m.confirm, m.claim); err != nil {
		return err
	}

	mirroring := make(chan struct{})
	start(func() error { return m.mirror(ctx, mirroring) })
	caughtUp := func(ctx context.Context) error {
		select {
		case <-mirroring:
			return sequence(ctx, m.catchUp, m.flushAll)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	if !resumed {
		if err := sequence(ctx, caughtUp, m.verify, m.report); err != nil {
			return err
		}
	}

	switch {
	case m.o.CutOver == nil:
		if m.o.Once {
			return nil
		}
		start(func() error { return repeat(ctx, m.checkClaim) }) // a report waits for as long as ZooKeeper is down
		return repeat(ctx, m.report)
	case m.source.Manual != "":
		return sequence(ctx, m.stopManually, m.flushAndStop) // a new leader may have caused another write
	}

	if !resumed { // the tree may have changed during the first copy
		if err := m.checkTree(ctx); err != nil {
			return err
		}
	}
	if err := m.withFence(ctx, func(ctx context.Context) error { return sequence(ctx, caughtUp, m.fence) }); err != nil {
		return err
	}
	if !m.awaitStopped(ctx, func() bool { return true }) {
		return rejectf(
			catalog.ErrUnavailable,
			"a ZooKeeper server is still serving; check that --from only lists this ensemble",
		)
	}
	return nil
}

// repeat calls f after each reportInterval, until it fails or ctx is done.
func repeat(ctx context.Context, f func(context.Context) error) (err error) {
	for err == nil {
		if err = sleep(ctx, reportInterval); err == nil {
			err = f(ctx)
		}
	}
	return err
}

func (m *migration) checkTree(ctx context.Context) error { return m.check(ctx, m.o.ImportOptions) }

// session calls f with a new ZooKeeper session. It returns when ctx is done, even if ZooKeeper does not respond.
func (m *migration) session(ctx context.Context, timeout time.Duration, f func(*zk.Conn) error) error {
	connecting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	k, err := DialZooKeeper(connecting, m.o.From, m.o.Credentials)
	if err != nil {
		return err
	}
	defer m.tasks.Go(k.Close) // this takes a second if ZooKeeper no longer commits

	result := make(chan error, 1)
	m.tasks.Go(func() { result <- f(k.conn) })
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// survey reads the ensemble's configuration, and finds out how it can be stopped.
func (m *migration) survey(ctx context.Context) error {
	known := m.source.Config != "" && slices.Equal(m.source.From, m.o.From)
	if known && m.source.Manual != "" && !m.o.Credentials.serving(ctx, m.names, m.o.From) {
		return nil // the operator has blocked the client ports
	}

	s := sourceRecord{From: m.o.From}
	var denied error
	if err := m.session(ctx, m.o.ConnectTimeout, func(c *zk.Conn) error {
		config, _, err := c.Get(configPath)
		s.Config = string(config)
		s.Host, _, _ = net.SplitHostPort(c.Server()) // the address has been dialed
		// These requests have impossible versions, so they only reveal whether they would be permitted. ZooKeeper checks
		// the version of a reconfiguration before the ACL.
		_, denied = c.IncrementalReconfig(nil, []string{strconv.Itoa(observerID)}, 1)
		for _, path := range []string{configPath, markerPath} {
			if errors.Is(denied, zk.ErrBadVersion) {
				_, denied = c.Set(path, nil, math.MinInt32)
			}
		}
		return explain("read", configPath, err)
	}); err != nil {
		return err
	}

	e, err := parseEnsemble(s.Config, s.Host)
	switch {
	case err != nil:
		return err
	case len(e.voters) < 2:
		return rejectf(catalog.ErrInvalidArgument, "%s is not an ensemble of several servers; stop it, and use "+
			"'stave zookeeper import'", strings.Join(m.o.From, ","))
	case m.o.Manual:
		s.Manual = "--manual is set"
	case errors.Is(denied, zk.ErrReconfigDisabled):
		s.Manual = "reconfigEnabled is not set in ZooKeeper"
	case errors.Is(denied, zk.ErrNoAuth):
		s.Manual = "the credentials may not write " + configPath + " and " + markerPath + "; pass those of the superuser"
	case !errors.Is(denied, zk.ErrBadVersion):
		return explain("reconfigure", configPath, denied)
	default:
		s.Manual = e.unfenceable
	}

	m.source = s
	m.ensemble = e
	advertised, err := m.advertised(ctx)
	if s.Manual != "" {
		m.Log("a cut-over will need manual steps, because %s", s.Manual)
	}
	if len(e.clientAddrs()) > 0 && (s.Manual != "" || len(advertised) == 0) {
		m.Log("warning: Curator clients use the addresses in /zookeeper/config (%s), and will only find Stave if it takes "+
			"these over, or if the fence can publish its --advertise-zookeeper addresses", strings.Join(e.clientAddrs(), ","))
	}
	return err
}

// advertised returns the addresses that Stave publishes in its own /zookeeper/config.
func (m *migration) advertised(ctx context.Context) (addrs []string, err error) {
	err = m.retry(ctx, func() error {
		z, err := m.stave.get(ctx, configPath, true)
		if z != nil {
			var e ensemble
			e, err = parseEnsemble(string(z.data), "")
			addrs = e.clientAddrs()
		}
		return err
	})
	return addrs, err
}

func (m *migration) confirm(ctx context.Context) error {
	switch {
	case m.o.CutOver == nil:
		return nil
	case m.source.Manual != "":
		return m.o.CutOver("The command will ask you to block and then stop ZooKeeper, and Stave will serve its clients.")
	case !m.source.Fenced:
		if err := m.observed().ensemble.checkElectionPorts(ctx, m.names); err != nil {
			return err
		}
	}

	m.Log("to undo an unfinished cut-over, run this command with --abort instead of --cut-over")
	m.Log("to undo it without Stave, stop all ZooKeeper servers, delete their *.dynamic.next files and the servers with "+
		"IDs above %d from their dynamicConfigFile, and start them", observerID)
	return m.o.CutOver("This takes ZooKeeper out of service, even across restarts, and Stave will serve its clients.")
}

// mirror writes the replica's changes to Stave until ctx is done. It closes the channel when flushing is allowed.
func (m *migration) mirror(ctx context.Context, started chan<- struct{}) error {
	err := sequence(ctx, m.catchUp, m.compare)
	if err == nil {
		close(started)
	}
	for err == nil {
		err = cmp.Or(m.flushAll(ctx), sleep(ctx, 2*pollInterval))
	}
	return err
}

// verify waits until the replica matches a digest from ZooKeeper. One mismatch proves nothing; see zkdata.Txn.
func (m *migration) verify(ctx context.Context) error {
	for range maxAttempts {
		if m.observed().verified {
			return nil
		}

		// Closing a session that cannot exist changes nothing, but is a transaction with a digest. It also works
		// when the client ports are blocked.
		const unusedSession = int64(-2)
		if l := m.observed().link; l != nil {
			request := packet{kind: packetRequest, data: encode(unusedSession, int32(0), zkdata.TxnCloseSession)}
			_ = l.send(request) // the next round tries again
		}
		if err := cmp.Or(m.catchUp(ctx), sleep(ctx, retryInterval)); err != nil {
			return err
		}
	}

	if o := m.observed(); o.mismatches > 0 {
		return rejectf(catalog.ErrZnodeConflict, "the mirror differs from ZooKeeper's last %d digests; check ZooKeeper's "+
			"digest_mismatches_count, and run the command again", o.mismatches)
	} else if !o.verified {
		m.Log("warning: ZooKeeper has sent no digest, so the mirror is not verified against it")
	}
	return nil
}

// report logs the state of the mirror. The lag is the time until Stave has a transaction that is proposed now.
func (m *migration) report(ctx context.Context) error {
	start := time.Now()
	if err := sequence(ctx, m.catchUp, m.flushAll); err != nil {
		return err
	}

	m.locked(func() {
		digest, sessions := "not compared", 0
		if m.verified {
			digest = "matches"
		} else if m.mismatches > 0 {
			digest = "DIFFERS"
		}
		for range m.tree.Sessions() {
			sessions++
		}
		m.Log("mirroring: zxid %#x, %d znodes, %d sessions, lag %s, digest %s", m.tree.Zxid, m.tree.Len(), sessions,
			time.Since(start).Round(time.Millisecond), digest)
	})
	return nil
}

// withFence calls f while the command votes as the fence. If an attempt fails, for example because the leader
// does, it starts over.
func (m *migration) withFence(ctx context.Context, f func(context.Context) error) (err error) {
	for range maxAttempts {
		if err = m.vote(ctx, f); err == nil || ctx.Err() != nil || errors.Is(err, errTakenOver) ||
			errors.Is(err, catalog.ErrAuthorization) {
			break
		}
		m.Log("starting over: %s", err)
	}
	return err
}

func (m *migration) vote(parent context.Context, f func(context.Context) error) error {
	if err := m.checkClaim(parent); err != nil { // even without votes, a quorum would let ZooKeeper serve reads
		return err
	}

	ctx, start, stop := background(parent)
	defer stop()

	e := m.observed().ensemble
	var followers []*follower
	for _, self := range e.activeFence() {
		for _, voter := range e.voters {
			start(func() error {
				for ctx.Err() == nil {
					_ = echoVotes(ctx, m.names, self, voter) // a minority may be down
					_ = sleep(ctx, 5*retryInterval)          // the loop checks ctx
				}
				return nil
			})
		}

		f := new(follower)
		followers = append(followers, f)
		start(func() error {
			for deadline := time.Now().Add(silenceLimit); ; {
				l, err := joinLeader(ctx, m.names, e, packetFollowerInfo, self.id)
				if err == nil {
					return f.run(l)
				} else if sleep(ctx, retryInterval) != nil || time.Now().After(deadline) {
					return err
				}
			}
		})
	}

	// The claim is checked after connecting and before voting. A command that takes over later therefore writes its
	// marker where these followers see it, and they cannot help ZooKeeper to commit beyond it.
	err := until(
		ctx,
		func() bool { return !slices.ContainsFunc(followers, func(f *follower) bool { return !f.accepted() }) },
	)
	if err == nil {
		err = m.checkClaim(ctx)
	}

	for _, f := range followers {
		if err == nil {
			err = f.update(func() { f.voting = true })
		}
	}

	if err == nil {
		err = f(ctx)
	}
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}

// fence adds as many voters as the ensemble has, and then commits a marker as ZooKeeper's last transaction.
func (m *migration) fence(ctx context.Context) error {
	addrs, err := m.advertised(ctx)
	if err != nil {
		return err
	}

	m.locked(func() { m.source.Fenced = true })
	if err := m.flushAll(ctx); err != nil {
		return err
	}

	marker := markerPrefix + rand.Text()
	committing, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()

	if err := m.session(committing, m.o.ConnectTimeout, func(c *zk.Conn) error {
		if e := m.observed().ensemble; !e.fenced() {
			m.Log("fencing ZooKeeper")
			if _, err := c.Reconfig(e.withFence(addrs), e.version); err != nil {
				return explain("reconfigure", configPath, err)
			}
			m.Log("ZooKeeper is fenced")
		}
		if err := cmp.Or(sleep(committing, announceTime), m.flushAll(ctx)); err != nil {
			return err
		}
		_, err := c.Set(markerPath, []byte(marker), -1)
		return explain("write", markerPath, err)
	}); err != nil {
		return err
	}

	if err := until(committing, func() bool { return string(m.observed().marker.Data) == marker }); err != nil {
		return fmt.Errorf("wait for the last transaction: %w", err)
	}

	switch o := m.observed(); {
	case !o.ensemble.fenced() || m.zxid() != o.marker.Zxid:
		return errors.New("ZooKeeper's configuration changed during the cut-over")
	case o.mismatches > 0:
		return errors.New("the digest of the last transaction differs from the mirror")
	}

	// The command's own session would otherwise stay open in Stave until it expires.
	m.locked(func() { m.tree.Apply(&zkdata.Txn{Type: zkdata.TxnCloseSession, Session: m.marker.Session}) })
	m.Log("ZooKeeper has stopped committing at zxid %#x", m.zxid())
	if err := m.flushAndStop(ctx); err != nil {
		return err
	}

	m.Log("Stave has every transaction")
	return nil
}

// stopManually guides the operator through blocking and stopping ZooKeeper.
func (m *migration) stopManually(ctx context.Context) error {
	blocked := func() bool {
		closed := !m.o.Credentials.serving(ctx, m.names, m.o.From)
		m.locked(func() { m.keepAlive = closed }) // while ZooKeeper serves, the sessions of failed clients must expire
		return closed
	}
	for ctx.Err() == nil {
		m.locked(func() {
			m.keepAlive = false
			m.ending = false
		})

		m.Log("step 1 of 2: block all clients from ZooKeeper, including their open connections, or send them to Stave; "+
			"the command waits until %s no longer serve, and the zxid is still", strings.Join(m.o.From, ","))
		for still := false; !still; {
			if err := until(ctx, func() bool { return blocked() || sleep(ctx, retryInterval) != nil }); err != nil {
				return err
			}
			if err := m.catchUp(ctx); err != nil {
				return err
			}

			zxid := m.zxid()
			if err := cmp.Or(sleep(ctx, quietTime), m.catchUp(ctx)); err != nil {
				return err
			}

			still = m.zxid() == zxid && blocked()
			if m.zxid() != zxid {
				m.Log("ZooKeeper is still committing transactions, so some client is not blocked")
			}
		}

		zxid := m.zxid()
		if m.observed().mismatches > 0 {
			return rejectf(catalog.ErrZnodeConflict, "the digest of the last transaction differs from the mirror; unblock "+
				"ZooKeeper, and run the command again")
		}
		if err := m.flushAndStop(ctx); err != nil {
			return err
		}

		m.Log("Stave has every transaction up to zxid %#x", zxid)
		if m.awaitStopped(ctx, func() bool { return m.zxid() == zxid }) {
			return nil
		}
		m.Log("ZooKeeper was not blocked after all")
	}
	return context.Cause(ctx)
}

// awaitStopped waits until no ZooKeeper server can serve a client again. It returns false if ZooKeeper is in use.
func (m *migration) awaitStopped(ctx context.Context, unchanged func() bool) bool {
	e := m.observed().ensemble
	if m.source.Manual == "" {
		// The leader serves reads until it notices, within a tick, that it has lost its quorum.
		ctx, cancel := context.WithTimeout(ctx, silenceLimit)
		defer cancel()
		addrs := slices.Concat(m.o.From, e.clientAddrs())
		return until(
			ctx,
			func() bool { return !m.o.Credentials.serving(ctx, m.names, addrs) || sleep(ctx, 4*pollInterval) != nil },
		) == nil
	}

	m.Log("step 2 of 2: stop all ZooKeeper servers, and make sure that nothing restarts them")
	for unchanged() && !m.o.Credentials.serving(ctx, m.names, m.o.From) {
		if !e.running(ctx, m.names) {
			return unchanged() && ctx.Err() == nil
		}
		if sleep(ctx, retryInterval) != nil {
			break
		}
	}
	return false
}

// Abort removes the fence if there is one, deletes what was imported, and ends the import.
func Abort(ctx context.Context, to *Stave, o MigrateOptions) (*Summary, error) {
	m, im, err := loadMigration(ctx, to, o)
	if err != nil {
		return nil, err
	}
	defer m.names.Close()
	defer m.tasks.Wait()

	switch im.GetPhase() {
	case pb.ImportPhase_IMPORT_PHASE_UNSPECIFIED:
		m.Log("no migration is in progress; nothing was changed")
		return to.summary(ctx)
	case pb.ImportPhase_IMPORT_PHASE_FINISHED:
		return nil, rejectf(catalog.ErrZnodeConflict, "Stave has served clients, so ZooKeeper's data is outdated; "+
			"roll back with 'stave zookeeper export'")
	default:
	}

	if err := m.claim(ctx); err != nil {
		return nil, err
	}
	if m.source.Fenced && !o.Manual {
		if err := m.withFence(ctx, m.unfence); err != nil {
			return nil, err
		}
		m.source.Fenced = false
		m.Log("ZooKeeper is serving without the fence")
	}

	if err := sequence(ctx, m.compare, m.flushAll); err != nil {
		return nil, err
	}
	if err := m.end(ctx, znode.StepAbort); err != nil {
		return nil, err
	}
	return to.summary(ctx)
}

func (m *migration) unfence(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	var ids []string
	for i := range max(len(m.ensemble.voters), len(m.ensemble.fence)) {
		ids = append(ids, strconv.FormatInt(fenceVoter(i).id, 10))
	}
	return m.session(ctx, m.o.ConnectTimeout, func(c *zk.Conn) error {
		_, err := c.IncrementalReconfig(nil, ids, -1)
		return explain("reconfigure", configPath, err)
	})
}
