package runtime

import (
	"context"
	"iter"

	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Keys yields the stream's keys that begin with prefix and are greater than after, in byte order. Pass
// "" for both to list all keys. To show the keys in pages, break out of the loop, and pass the last key
// as after in the next call. The cost of a page hardly depends on the number of keys.
//
// A key is listed once its first record is archived, which with [Commit] is before the append returns.
// The key stays listed until it is erased or all its records have expired. A key that is added or removed
// during the loop may or may not be yielded. Rarely, a listed key has no readable record, for example
// because its records were lost.
//
// The sequence ends after the first error. For a stream without an archive, the error is an
// [*evtlog.ConfigError].
func (s *Stream) Keys(ctx context.Context, prefix, after string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		if s.archive == nil {
			yield("", configError("Archive", "nil", "the list of keys is stored in the archive; open the stream with its archive"))
			return
		}
		if err := s.Admin().CheckArchive(ctx); err != nil {
			yield("", err)
			return
		}
		tier.AllKeys(ctx, s.archive, s.name, prefix, after)(yield)
	}
}
