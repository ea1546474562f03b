// The commands for benches/membership/victims.rs, whose clusters consist of several processes.

package main

import (
	"slices"
	"sync"

	"github.com/hashicorp/memberlist"
)

// join joins this process's members to member 0, which runs in another process.
func (c *cluster) join() map[string]any {
	for _, member := range c.members {
		if _, err := member.Join([]string{address(0) + ":7946"}); err != nil {
			panic(err)
		}
	}
	return map[string]any{}
}

// knows returns, for each of this process's members, whether it lists the named member as live.
func (c *cluster) knows(name string) []bool {
	isNamed := func(node *memberlist.Node) bool { return node.Name == name }
	knows := make([]bool, len(c.members))
	for i, member := range c.members {
		knows[i] = slices.ContainsFunc(member.Members(), isNamed)
	}
	return knows
}

// death is one member's event that another member is dead.
type death struct {
	Observer    int     `json:"observer"`
	Member      string  `json:"member"`
	UnixSeconds float64 `json:"unix_seconds"`
}

// deathLog holds the deaths that this process's members have reported.
type deathLog struct {
	mutex  sync.Mutex
	deaths []death
}

// record logs every departure as a death, so no member may leave gracefully. It never returns.
func (l *deathLog) record(departures <-chan departure) {
	for d := range departures {
		l.mutex.Lock()
		l.deaths = append(l.deaths, death{d.seenBy, d.name, float64(d.at.UnixMicro()) / 1e6})
		l.mutex.Unlock()
	}
}

// all returns a copy of the log.
func (l *deathLog) all() []death {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return append([]death{}, l.deaths...)
}
