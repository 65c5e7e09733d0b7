package filestore

import "sync"

// A groupCommit lets concurrent requests share one sync. It has no goroutine: the first caller of a
// group commits the group, which others can join for as long as the previous commit lasts.
type groupCommit[R any] struct {
	commit   func([]R) error
	commitMu sync.Mutex

	mu sync.Mutex
	// open is the group that new requests join, or nil.
	open *commitGroup[R]
}

// A commitGroup holds requests that are committed together. err is valid once done is closed.
type commitGroup[R any] struct {
	requests []R
	size     int
	done     chan struct{}
	err      error
}

// do commits a request of the given size. A group accepts requests until their sizes add up to limit.
func (q *groupCommit[R]) do(request R, size, limit int) error {
	group, isFirst := q.join(request, size, limit)
	if !isFirst {
		<-group.done
		return group.err
	}
	q.commitMu.Lock()
	defer q.commitMu.Unlock()
	q.seal(group)
	group.err = q.commit(group.requests)
	close(group.done)
	return group.err
}

func (q *groupCommit[R]) join(request R, size, limit int) (_ *commitGroup[R], isFirst bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	isFirst = q.open == nil || q.open.size >= limit
	if isFirst {
		q.open = &commitGroup[R]{done: make(chan struct{})}
	}
	q.open.requests = append(q.open.requests, request)
	q.open.size += size
	return q.open, isFirst
}

// seal keeps further requests from joining a group.
func (q *groupCommit[R]) seal(group *commitGroup[R]) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.open == group {
		q.open = nil
	}
}
