package server

import (
	"context"
	"net/http"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/http/adminapi"
	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/runtime"
)

// smallOperationBytes is the largest request that limitLarge always admits. Decoding such a request
// uses no more memory than the buffers of an idle connection.
const smallOperationBytes = 2 << 10

// operationsHandler returns the handler of [operation.Path].
func (s *Server) operationsHandler() http.Handler {
	serve := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		permission, denial := s.secrets.permissionOf(r)
		s.admin.ServeOperation(w, r, adminapi.Sender{Name: r.RemoteAddr, Permission: permission, Denial: denial})
	})
	return http.NewCrossOriginProtection().Handler(s.secrets.requireReadAll(httpio.Deadlines(s.limitLarge(serve), httpio.Timeout)))
}

// serveBackup sends a backup to an administrator.
func (s *Server) serveBackup(w http.ResponseWriter, r *http.Request) {
	if !s.secrets.isAdmin(r) {
		http.Error(w, `the token does not allow backups; use a token with "admin" access`, http.StatusForbidden)
		return
	}
	permission, _ := s.secrets.permissionOf(r)
	s.admin.ServeBackup(w, r, permission)
}

// limitLarge admits one large operation at a time, because a decoded list of keys can be many times larger
// than its request. Administrators are exempt, so that other clients cannot block an erasure.
func (s *Server) limitLarge(next http.Handler) http.Handler {
	slot := make(chan struct{}, 1)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		permission, _ := s.secrets.permissionOf(r)
		large := r.ContentLength < 0 || r.ContentLength > smallOperationBytes
		if large && permission < operation.Remove {
			select {
			case slot <- struct{}{}:
				defer func() { <-slot }()
			default:
				http.Error(w, "another large operation is running; retry the command later", http.StatusServiceUnavailable)
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}

// permissionOf returns the permission of a request that has passed requireReadAll, and the message for
// denying operations that need more. Without tokens, any local user or client of a local proxy can
// reach the port, so requests may change groups but not remove records.
func (s *secrets) permissionOf(r *http.Request) (permission operation.Permission, denial string) {
	switch {
	case s.tokens.Load() == nil:
		return operation.Change, "removing records over HTTP requires an admin token, but this server has no tokens; use --data DIR instead of --server, or set http.tokens"
	case s.isAdmin(r):
		return operation.Remove, ""
	}
	return operation.Read, `the token does not allow administrative changes; use a token with "admin" access`
}

// redis returns the settings for connecting to the server's Redis.
func (s *Server) redis() runtime.Redis {
	if s.cfg.inProcess() {
		return s.directory.Redis()
	}
	return runtime.Redis{URL: s.cfg.Redis.URL, Credentials: s.credentials}
}

func (s *Server) newAdminAPI() *adminapi.API {
	local, _ := s.archive.(archive.Archive)
	return adminapi.New(adminapi.Config{
		Runtime: s.rt, Redis: s.redis(), Directory: s.directory, Local: local, Archive: s.store,
		File: s.cfg.Archive.File, Nodes: s.cfg.Archive.Nodes, Bucket: s.cfg.Archive.Bucket, S3: s3.Open,
		Catalog: adminCatalog{s.catalog}, Logger: s.log,
	})
}

// adminCatalog implements [adminapi.Catalog], which documents its methods.
type adminCatalog struct{ *catalog }

func (c adminCatalog) Serves(name evtlog.StreamName) bool {
	_, served := c.cfg.streamSettings(name)
	return served
}

func (c adminCatalog) Archives(name evtlog.StreamName) bool {
	settings, served := c.cfg.streamSettings(name)
	return served && !settings.ReadOnly
}

func (c adminCatalog) Open(ctx context.Context, name evtlog.StreamName, mayCreate bool) (*runtime.Stream, error) {
	stream, _, err := c.get(ctx, name, mayCreate)
	return stream, err
}

func (c adminCatalog) List(ctx context.Context) ([]evtlog.StreamName, error) { return c.listRedis(ctx) }

func (c adminCatalog) Delete(ctx context.Context, stream *runtime.Stream) error {
	return c.delete(ctx, stream)
}
