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
	// minSecretLength is the base64 length of the 24 bytes that Standard Webhooks requires.
	minSecretLength = 32
)

// Push returns a consumer handler that POSTs each record to the URL endpoint, as JSON in the format
// of "evtlog replay". It gives a webhook written in any language the retries, ordering and dead
// letters of a consumer group. Take endpoint from your configuration, never from a client.
//
// A 2xx response acknowledges the record, and 422 makes it a dead letter. Any other response,
// including a redirect, counts as a failed attempt, as does a timeout after 30 seconds. A
// Retry-After header sets the delay before the next attempt, up to one hour.
//
// The request headers Webhook-Id and Idempotency-Key identify the record, stream and group. Their
// value is the same only for a redelivery, so the receiver can use it to deduplicate. The headers
// Evtlog-Stream, Evtlog-Group and Evtlog-Attempts describe the delivery.
//
// If secret is not empty, requests are signed as [Standard Webhooks] specifies. A secret consists
// of "whsec_" followed by at least 24 random bytes in base64.
//
// Push returns an [*evtlog.ConfigError] if endpoint or secret is invalid.
//
// [Standard Webhooks]: https://www.standardwebhooks.com
func Push(endpoint, secret string) (evtlog.Handler, error) {
	u, err := url.Parse(endpoint)
	isHTTP := err == nil && u.Host != "" && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP {
		return nil, &evtlog.ConfigError{Field: "push", Reason: "must be an http:// or https:// URL", Hint: "use a URL such as http://127.0.0.1:8080/orders"}
	}
	p := &pusher{endpoint: endpoint, host: u.Host, client: http.Client{
		Timeout: pushTimeout,
		// Allow enough idle connections for every consumer worker to reuse one.
		Transport:     &http.Transport{Proxy: http.ProxyFromEnvironment, MaxIdleConnsPerHost: 1000, IdleConnTimeout: time.Minute},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	if secret != "" {
		p.signer, err = webhooks.NewWebhook(secret)
		validSecret := err == nil && len(strings.TrimPrefix(secret, "whsec_")) >= minSecretLength
		if !validSecret {
			return nil, &evtlog.ConfigError{Field: "secret", Reason: "must be at least 24 bytes, encoded in base64", Hint: "generate a secret with: echo whsec_$(openssl rand -base64 32)"}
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
	req, err := p.newRequest(ctx, d)
	if err != nil {
		return fmt.Errorf("push to %s: %w", p.host, err)
	}
	res, err := p.client.Do(req)
	if err != nil {
		return fmt.Errorf("push to %s: %w", p.host, errors.Unwrap(err)) // without the URL
	}
	defer res.Body.Close()
	body, _ := io.ReadAll(io.LimitReader(res.Body, 64<<10)) // the body is only used in the error message
	if res.StatusCode/100 == 2 {
		return nil
	}
	err = fmt.Errorf("push to %s: status %d: %.200q", p.host, res.StatusCode, bytes.TrimSpace(body))
	if res.StatusCode == http.StatusUnprocessableEntity {
		return evtlog.Dead(err.Error())
	}
	if delay := parseRetryAfter(res.Header.Get("Retry-After")); delay > 0 {
		return evtlog.RetryAfter(min(delay, maxRetryAfter), err)
	}
	return err
}

func (p *pusher) newRequest(ctx context.Context, d evtlog.Delivery) (*http.Request, error) {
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

// pushID returns the Webhook-Id of a delivery. It includes the stream and group, because one
// endpoint may serve several of them and a record ID is unique only within its stream. The names
// are hashed because a Webhook-Id must not contain a period.
func pushID(d evtlog.Delivery) string {
	sum := sha256.Sum256([]byte(d.Stream.String() + " " + d.Group))
	return fmt.Sprintf("%s_%x", d.ID, sum[:8])
}

// parseRetryAfter parses a Retry-After header in seconds or as a date. It returns 0 if the header
// is malformed.
func parseRetryAfter(header string) time.Duration {
	if at, err := http.ParseTime(header); err == nil {
		return time.Until(at)
	}
	seconds, _ := strconv.ParseInt(header, 10, 32)
	return time.Duration(seconds) * time.Second
}
