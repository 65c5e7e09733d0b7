package httplog

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	webhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
)

const (
	pushTimeout   = 30 * time.Second
	maxRetryAfter = time.Hour
	// minSecret is the length in base64 of the 24 bytes that Standard Webhooks asks for.
	minSecret = 32
)

// Push returns a handler that POSTs each record to endpoint as JSON, in the form that
// "evtlog replay" prints. So a worker in any language gets the retries, the order and the dead
// letters of a group. Take endpoint from your configuration, never from a client.
//
// A status of 2xx acknowledges the record, and 422 dead-letters it. Anything else is a failed
// attempt, also a redirect, or no response within 30 seconds. Retry-After sets the pause, up to an hour.
//
// The headers Webhook-Id and Idempotency-Key have the record's id with a suffix for its stream and
// group, so only a repeat has the same value: deduplicate on it. Evtlog-Stream, Evtlog-Group and
// Evtlog-Attempts describe the delivery. secret signs the request as [Standard Webhooks] specifies:
// it is "whsec_" and at least 24 random bytes in base64. With "" the request is not signed. The
// error is an [*evtlog.ConfigError].
//
// [Standard Webhooks]: https://www.standardwebhooks.com
func Push(endpoint, secret string) (evtlog.Handler, error) {
	u, err := url.Parse(endpoint)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, &evtlog.ConfigError{Field: "push", Reason: "it is not an http:// or https:// URL", Hint: "write one such as http://127.0.0.1:8080/orders"}
	}
	p := &pusher{endpoint: endpoint, host: u.Host, client: http.Client{
		Timeout: pushTimeout,
		// Each worker keeps its connection.
		Transport:     &http.Transport{Proxy: http.ProxyFromEnvironment, MaxIdleConnsPerHost: 1000, IdleConnTimeout: time.Minute},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	if secret != "" {
		p.signer, err = webhooks.NewWebhook(secret)
		if err != nil || len(strings.TrimPrefix(secret, "whsec_")) < minSecret {
			return nil, &evtlog.ConfigError{Field: "secret", Reason: "it is not 24 or more bytes in base64", Hint: "make one with: echo whsec_$(openssl rand -base64 32)"}
		}
	}
	return p.push, nil
}

type pusher struct {
	endpoint string
	host     string // for errors, because the rest of the URL may be a secret
	signer   *webhooks.Webhook
	client   http.Client
}

func (p *pusher) push(ctx context.Context, d evtlog.Delivery) error {
	req, err := p.request(ctx, d)
	if err != nil {
		return fmt.Errorf("push to %s: %w", p.host, err)
	}
	res, err := p.client.Do(req)
	if err != nil {
		return fmt.Errorf("push to %s: %w", p.host, errors.Unwrap(err)) // without the URL
	}
	defer res.Body.Close()
	body, _ := io.ReadAll(io.LimitReader(res.Body, 64<<10)) // the status decides
	if res.StatusCode/100 == 2 {
		return nil
	}
	err = fmt.Errorf("push to %s: status %d: %.200q", p.host, res.StatusCode, bytes.TrimSpace(body))
	if res.StatusCode == http.StatusUnprocessableEntity {
		return evtlog.Dead(err.Error())
	}
	if pause := retryAfterOf(res.Header.Get("Retry-After")); pause > 0 {
		return evtlog.RetryAfter(min(pause, maxRetryAfter), err)
	}
	return err
}

func (p *pusher) request(ctx context.Context, d evtlog.Delivery) (*http.Request, error) {
	body := recordjson.Append(nil, d.Record)
	id, now := pushID(d), time.Now()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, p.endpoint, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header = http.Header{
		"Content-Type": {"application/json"}, "Idempotency-Key": {id},
		"Webhook-Id": {id}, "Webhook-Timestamp": {strconv.FormatInt(now.Unix(), 10)},
		"Evtlog-Stream": {d.Stream.String()}, "Evtlog-Group": {d.Group}, "Evtlog-Attempts": {strconv.Itoa(d.Attempts)},
	}
	if p.signer == nil {
		return req, nil
	}
	signature, err := p.signer.Sign(id, now, body)
	req.Header.Set("Webhook-Signature", signature)
	return req, err
}

// pushID identifies a push at a worker that serves several streams or groups. A record's id is
// unique only in its stream. The names are hashed, because a Webhook-Id must have no full stop.
func pushID(d evtlog.Delivery) string {
	sum := sha256.Sum256([]byte(d.Stream.String() + " " + d.Group))
	return fmt.Sprintf("%s_%x", d.ID, sum[:8])
}

// retryAfterOf reads seconds or a date. It returns 0 for anything else.
func retryAfterOf(header string) time.Duration {
	if at, err := http.ParseTime(header); err == nil {
		return time.Until(at)
	}
	seconds, _ := strconv.ParseInt(header, 10, 32)
	return time.Duration(seconds) * time.Second
}
