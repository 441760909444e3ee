package main

import (
	"context"
	"errors"
	"sync"
	"time"
)

var (
	errExpired      = errors.New("the lease had run out")
	errDisconnected = errors.New("all connections to the mesh were closed")
)

// lease cancels the handlers' context when it ends, even while the work stream is blocked or reconnecting.
// The zero value is an expired lease.
type lease struct {
	mu        sync.Mutex
	until     time.Time
	revokedAt time.Time
	ctx       context.Context
	cancel    context.CancelCauseFunc
	expiry    *time.Timer
}

// context returns a context that is done once the current lease has ended.
func (l *lease) context() context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.check()
	return l.ctx
}

// renew applies a grant for the keepalive sent at sentAt, and reports whether it is the first after a gap.
func (l *lease) renew(sentAt time.Time, length time.Duration) (isNew bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.check()
	until := sentAt.Add(length)
	if !sentAt.After(l.revokedAt) || until.Before(l.until) || until.Before(time.Now()) {
		return false
	}
	if isNew = l.ctx.Err() != nil; isNew {
		l.ctx, l.cancel = context.WithCancelCause(context.Background())
	}
	l.until = until
	if l.expiry != nil {
		l.expiry.Stop()
	}
	l.expiry = time.AfterFunc(time.Until(until), func() { l.context() })
	return isNew
}

// revoke ends the lease now. Grants for keepalives that were already sent are ignored.
func (l *lease) revoke() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.check()
	l.cancel(errDisconnected)
	l.until, l.revokedAt = time.Time{}, time.Now()
}

// check reads the clock, because the timer may not have fired yet after a freeze. The caller holds mu.
func (l *lease) check() {
	if l.ctx == nil {
		l.ctx, l.cancel = context.WithCancelCause(context.Background())
	}
	if !time.Now().Before(l.until) {
		l.cancel(errExpired)
	}
}
