package main

import (
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// classicGroup is a group with the classic protocol and an eager assignor. Each member has its own connection, because
// JoinGroup blocks it.
type classicGroup struct {
	name, address string
	mu            sync.Mutex
	members       map[int]*classicMember
	// generation and size describe the leader's last assignment.
	generation int32
	size       int
}

type classicMember struct {
	group *classicGroup
	conn  net.Conn
	id    string
	stop  chan struct{}
	// generation is the last generation whose assignment the member has received. Writes hold the group's mutex.
	generation int32
}

func (g *classicGroup) join(number int) {
	member := &classicMember{group: g, conn: dial(g.address), stop: make(chan struct{})}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.members[number] = member
	go member.run()
}

func (g *classicGroup) leave(number int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.members[number].stop)
	delete(g.members, number)
}

// isBalanced returns whether the last assignment covers exactly the current members, and all have received it.
func (g *classicGroup) isBalanced() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, member := range g.members {
		if member.generation != g.generation {
			return false
		}
	}
	return g.size == len(g.members)
}

func (m *classicMember) run() {
	defer m.conn.Close()
	hasAssignment := false
	for {
		delay := retryBackoff
		if hasAssignment = hasAssignment && m.heartbeat() || m.rejoin(); hasAssignment {
			delay = classicHeartbeatInterval
		}
		select {
		case <-time.After(delay):
		case <-m.stop:
			exchange(m.conn, &kmsg.LeaveGroupRequest{Version: 2, Group: m.group.name, MemberID: m.id})
			return
		}
	}
}

func (m *classicMember) heartbeat() bool {
	request := &kmsg.HeartbeatRequest{Version: 4, Group: m.group.name, Generation: m.generation, MemberID: m.id}
	return isGroupSuccess(exchange(m.conn, request).(*kmsg.HeartbeatResponse).ErrorCode)
}

// rejoin sends JoinGroup and SyncGroup, and returns whether the member has received an assignment.
func (m *classicMember) rejoin() bool {
	subscription := kmsg.ConsumerMemberMetadata{Topics: []string{*topic}}
	joined := exchange(m.conn, &kmsg.JoinGroupRequest{
		Version: 6, Group: m.group.name, MemberID: m.id, ProtocolType: "consumer",
		SessionTimeoutMillis: sessionTimeoutMs, RebalanceTimeoutMillis: rebalanceTimeoutMs,
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "roundrobin", Metadata: subscription.AppendTo(nil)}},
	}).(*kmsg.JoinGroupResponse)
	if joined.ErrorCode == kerr.MemberIDRequired.Code {
		m.id = joined.MemberID
		return m.rejoin()
	}
	if !isGroupSuccess(joined.ErrorCode) {
		return false
	}
	synced := exchange(m.conn, &kmsg.SyncGroupRequest{
		Version: 4, Group: m.group.name, Generation: joined.Generation, MemberID: m.id, GroupAssignment: assignRoundRobin(joined.Members),
	}).(*kmsg.SyncGroupResponse)
	if !isGroupSuccess(synced.ErrorCode) {
		return false
	}
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	m.generation = joined.Generation
	if joined.LeaderID == m.id {
		m.group.generation, m.group.size = joined.Generation, len(joined.Members)
	}
	return true
}

func assignRoundRobin(members []kmsg.JoinGroupResponseMember) []kmsg.SyncGroupRequestGroupAssignment {
	var assignments []kmsg.SyncGroupRequestGroupAssignment
	for i, member := range members {
		assigned := kmsg.ConsumerMemberAssignmentTopic{Topic: *topic}
		for partition := i; partition < *parts; partition += len(members) {
			assigned.Partitions = append(assigned.Partitions, int32(partition))
		}
		assignment := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{assigned}}
		assignments = append(assignments, kmsg.SyncGroupRequestGroupAssignment{MemberID: member.MemberID, MemberAssignment: assignment.AppendTo(nil)})
	}
	return assignments
}

// isGroupSuccess returns false for an error after which a member rejoins, and ends the run for any other error.
func isGroupSuccess(code int16) bool {
	err := kerr.ErrorForCode(code)
	if err != kerr.RebalanceInProgress && err != kerr.IllegalGeneration && !kerr.IsRetriable(err) {
		must(err)
	}
	return err == nil
}
