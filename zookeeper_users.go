package stave

import (
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/textfile"
	"github.com/stavedb/stave/internal/zookeeper/sasl"
	"github.com/stavedb/stave/raftnode"
)

// readUsers returns the passwords in JAASFile, if it is set.
func (c *ZooKeeperConfig) readUsers() (passwords map[string]string, err error) {
	if c.JAASFile == "" {
		return passwords, nil
	}
	text, err := textfile.Read(c.JAASFile)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.JAASFile, err)
	}

	passwords, err = sasl.ParseJAAS(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.JAASFile, err)
	}
	return passwords, nil
}

// readInitialUsers lets a node start with an emptied file, which reloadZooKeeper then reports.
func (c *ZooKeeperConfig) readInitialUsers() (map[string]string, error) {
	passwords, err := c.readUsers()
	if errors.Is(err, sasl.ErrNoServerSection) {
		return map[string]string{}, nil
	}
	return passwords, err
}

const zooKeeperReloadInterval = 2 * time.Second

// reloadZooKeeper follows the JAAS file and the ports' own certificates until the server is closed.
func (s *Server) reloadZooKeeper(users map[string]string) {
	z := &s.cfg.ZooKeeper
	log := s.cfg.Logger.With("node", s.cfg.ID)
	ticker := time.NewTicker(zooKeeperReloadInterval)
	defer ticker.Stop()

	wasEmpty := false
	for {
		var issues []raftnode.HealthIssue
		latest, err := z.readUsers()
		isEmpty := errors.Is(err, sasl.ErrNoServerSection)
		switch {
		case isEmpty && wasEmpty: // a file that is being rewritten is empty only briefly
			latest = map[string]string{}
			issues = append(issues, raftnode.HealthIssue{
				Code: healthcode.Config, Message: "there are no SASL users: " + err.Error(),
			})
		case err != nil:
			latest = users
			issues = append(issues, raftnode.HealthIssue{
				Code: healthcode.Config, Message: "cannot reload the SASL users, still using the previous ones: " + err.Error(),
			})
		}
		wasEmpty = isEmpty

		if !maps.Equal(latest, users) {
			users = latest
			s.zookeeper.Load().SetUsers(users)
			s.publishZooKeeperPorts(users)
			log.Info("SASL users reloaded", "users", len(users))
		}
		issues = append(issues, z.superuserIssues(users)...)
		if z.TLS != nil {
			if changed, _ := z.TLS.Refresh(); changed { // Problem reports the error
				log.Info("ZooKeeper certificates reloaded", "end", z.TLS.Expiry())
			}
			if p := z.TLS.Problem(); p != "" {
				issues = append(issues, raftnode.HealthIssue{Code: healthcode.Certificate, Message: p})
			}
		}

		previous := s.zooKeeperIssues.Swap(&issues)
		countChanged := previous == nil || len(*previous) != len(issues)
		if len(issues) > 0 && countChanged {
			log.Warn("the ZooKeeper port's files need attention", "problems", issues)
		}

		select {
		case <-ticker.C:
		case <-s.ctx.Done():
			return
		}
	}
}

// superuserIssues reports the SASL superusers who cannot log in.
func (c *ZooKeeperConfig) superuserIssues(users map[string]string) (issues []raftnode.HealthIssue) {
	for _, id := range c.superusers() {
		if _, known := users[id.ID]; id.Scheme == znode.SchemeSASL && !known {
			issues = append(issues, raftnode.HealthIssue{Code: healthcode.Config, Message: fmt.Sprintf(
				"ZooKeeper superuser %s is not in %s; add the user, or remove it from the superusers", id.ID, c.JAASFile)})
		}
	}
	return issues
}
