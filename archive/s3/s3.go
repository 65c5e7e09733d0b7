// Package s3 lets a program keep its bucket in Amazon S3 or a compatible server. Only programs that import
// this package link an S3 client. Pass [Open] to history.New:
//
//	store, err := history.New(nodes, history.Config{Bucket: "s3://events/prod", S3: s3.Open})
//
// If the bucket of a data directory is in S3, pass Open to embedded.Start:
//
//	rt, err := embedded.Start(ctx, "events", runtime.Config{S3: s3.Open})
package s3

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/evtlog/evtlog/archive"
)

// requestTimeout aborts a stalled request. It is long enough to transfer 32 MiB at 1 Mbit/s.
const requestTimeout = 5 * time.Minute

// idleConnections sizes the connection pool for the concurrent requests of one read by key.
const idleConnections = 64

// s3Store implements archive.ObjectStore for the objects below a prefix in an S3 bucket.
type s3Store struct {
	core *minio.Core
	// prefix is empty or ends with a slash.
	bucket, prefix string
}

// s3Location is a parsed s3:// URL, completed from the environment.
type s3Location struct {
	endpoint               *url.URL
	bucket, prefix, region string
}

var errS3Form = errors.New("malformed S3 URL; use s3://bucket/prefix, and set credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")

// parseS3 rejects every part of a URL that could carry credentials, because an accepted location is
// stored in the settings of a data directory and appears in errors.
func parseS3(location string) (s3Location, error) {
	u, err := url.Parse(location)
	if err != nil {
		return s3Location{}, errS3Form
	}
	if u.Scheme != "s3" || u.User != nil || u.Fragment != "" || strings.Contains(u.Host, ":") { // a slash in a password turns the login into a host
		return s3Location{}, errS3Form
	}
	if err := s3utils.CheckValidBucketName(u.Host); err != nil {
		return s3Location{}, fmt.Errorf("%q: %w", u.Host, err)
	}
	query, err := parseParameters(u.RawQuery)
	if err != nil {
		return s3Location{}, err
	}
	endpoint, err := parseEndpoint(cmp.Or(query.Get("endpoint"), os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com"))
	return s3Location{
		endpoint: endpoint,
		bucket:   u.Host,
		prefix:   strings.TrimPrefix(strings.Trim(u.Path, "/")+"/", "/"),
		region:   cmp.Or(query.Get("region"), os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")),
	}, err
}

func parseParameters(rawQuery string) (url.Values, error) {
	query, err := url.ParseQuery(rawQuery) // URL.Query would drop a malformed endpoint, and the records would go to AWS
	if err != nil {
		return nil, errors.New("malformed URL parameters; join them with &, and percent-encode special characters")
	}
	for name, values := range query {
		if name != "endpoint" && name != "region" {
			return nil, fmt.Errorf("unknown parameter %q; use only endpoint and region", name)
		}
		if len(values) > 1 || values[0] == "" {
			return nil, fmt.Errorf("parameter %s is empty or repeated; specify one value, or omit the parameter", name)
		}
	}
	return query, nil
}

func parseEndpoint(address string) (*url.URL, error) {
	if strings.ContainsAny(address, "@?#") { // errors and the console show the location
		return nil, errors.New("the endpoint must not contain credentials or parameters; set credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	endpoint, err := url.Parse(address)
	isHTTP := err == nil && (endpoint.Scheme == "http" || endpoint.Scheme == "https")
	if !isHTTP || len(endpoint.Path) > 1 {
		return nil, fmt.Errorf("malformed endpoint %q; use https://host or http://host:port", address)
	}
	return endpoint, nil
}

// Open is an [archive.S3Opener] for a URL such as s3://bucket/prefix?endpoint=https://host&region=eu-west-1.
// It rejects a URL that is malformed or contains credentials. history.Config describes the defaults, and
// where the credentials come from.
func Open(location string) (archive.ObjectStore, error) {
	at, err := parseS3(location)
	if err != nil {
		return nil, err
	}
	secure := at.endpoint.Scheme == "https"
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	transport.MaxIdleConnsPerHost = idleConnections
	core, err := minio.NewCore(at.endpoint.Host, &minio.Options{
		Transport: transport,
		Creds: credentials.NewChainCredentials([]credentials.Provider{
			&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}, &credentials.IAM{Client: &http.Client{Timeout: 5 * time.Second}},
		}),
		Secure:     secure,
		Region:     at.region,
		MaxRetries: 3,
	})
	return &s3Store{core: core, bucket: at.bucket, prefix: at.prefix}, err
}

// wrapS3Error adds the request and a remedy to err, and translates version conflicts into
// archive.ErrObjectChanged. It returns nil if err is nil.
func wrapS3Error(request, name string, err error) error {
	if err == nil {
		return nil
	}
	remedy := "check the endpoint and the network"
	switch reply := minio.ToErrorResponse(err); {
	case reply.Code == "PreconditionFailed", reply.Code == "ConditionalRequestConflict", reply.Code == "NoSuchKey", reply.Code == "InvalidRange":
		return fmt.Errorf("%s %s: %w", request, name, archive.ErrObjectChanged)
	case reply.Code == "NoSuchBucket":
		remedy = "create the bucket, or correct its name"
	case reply.StatusCode == http.StatusForbidden, reply.StatusCode == http.StatusUnauthorized:
		remedy = "check the credentials (AWS_ACCESS_KEY_ID, AWS_PROFILE or the IAM role), which need permission to list, get, put and delete objects"
	}
	return fmt.Errorf("%s %s: %w; %s", request, name, err, remedy)
}

func (s *s3Store) List(ctx context.Context, folder, after string, limit int) (list []archive.Object, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	opts := minio.ListObjectsOptions{Prefix: s.prefix + folder, MaxKeys: min(limit, 1000), Recursive: true}
	if after != "" {
		opts.StartAfter = s.prefix + after
	}
	for o := range s.core.ListObjectsIter(ctx, s.bucket, opts) {
		if o.Err != nil {
			return nil, wrapS3Error("LIST", folder, o.Err)
		}
		list = append(list, archive.Object{Name: strings.TrimPrefix(o.Key, s.prefix), ETag: o.ETag, Size: o.Size})
		if len(list) == limit {
			break
		}
	}
	return list, wrapS3Error("LIST", folder, ctx.Err()) // the iterator ends silently with its context
}

func (s *s3Store) Get(ctx context.Context, o archive.Object, offset, n int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var opts minio.GetObjectOptions
	if err := opts.SetRange(offset, offset+n-1); err != nil {
		return nil, err
	}
	body, info, _, err := s.core.GetObject(ctx, s.bucket, s.prefix+o.Name, opts)
	if err != nil {
		return nil, wrapS3Error("GET", o.Name, err)
	}
	defer body.Close()
	if info.ETag != o.ETag { // not every server heeds If-Match on a GET
		return nil, archive.ErrObjectChanged
	}
	data := make([]byte, n)
	_, err = io.ReadFull(body, data)
	return data, wrapS3Error("GET", o.Name, err)
}

func (s *s3Store) Put(ctx context.Context, o archive.Object, data []byte) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	opts := minio.PutObjectOptions{DisableMultipart: true, DisableContentSha256: true, SendContentMd5: true}
	if o.ETag == "" {
		opts.SetMatchETagExcept("*")
	} else {
		opts.SetMatchETag(o.ETag)
	}
	_, err := s.core.Client.PutObject(ctx, s.bucket, s.prefix+o.Name, bytes.NewReader(data), int64(len(data)), opts)
	return wrapS3Error("PUT", o.Name, err)
}

func (s *s3Store) Delete(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return wrapS3Error("DELETE", name, s.core.RemoveObject(ctx, s.bucket, s.prefix+name, minio.RemoveObjectOptions{}))
}
