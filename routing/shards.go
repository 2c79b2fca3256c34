package routing

import (
	"hash/maphash"
	"maps"

	"github.com/stavedb/stave/catalog"
)

// shardCount is the number of shards in a shardMap. Modifying a key copies only that key's shard.
const shardCount = 256

// shardMap is a copy-on-write map in which copies share all unmodified shards. It is immutable once
// its shardEdit is finished. Readers look up a key directly, as shards[shard][key].
type shardMap[K comparable, V any] struct {
	shards [shardCount]map[K]V
	size   int
}

// shardEdit builds a modified copy of a shardMap. It is not safe for concurrent use, and must not
// be used after the map is published.
type shardEdit[K comparable, V any] struct {
	result *shardMap[K, V]
	copied [shardCount / 64]uint64 // bitmap of the shards that have already been copied
}

func (s *shardMap[K, V]) edit() shardEdit[K, V] {
	c := *s
	return shardEdit[K, V]{result: &c}
}

// shard returns a writable shard, copying it on first use.
func (e *shardEdit[K, V]) shard(h uint8) map[K]V {
	if bit := uint64(1) << (h % 64); e.copied[h/64]&bit == 0 {
		e.copied[h/64] |= bit
		e.result.shards[h] = maps.Clone(e.result.shards[h])
		if e.result.shards[h] == nil {
			e.result.shards[h] = map[K]V{}
		}
	}
	return e.result.shards[h]
}

func (e *shardEdit[K, V]) set(h uint8, k K, v V) {
	m := e.shard(h)
	before := len(m)
	m[k] = v
	e.result.size += len(m) - before
}

func (e *shardEdit[K, V]) delete(h uint8, k K) {
	if _, ok := e.result.shards[h][k]; ok {
		delete(e.shard(h), k)
		e.result.size--
	}
}

// each calls f for every entry, in random order.
func (s *shardMap[K, V]) each(f func(K, V)) {
	for _, m := range s.shards {
		for k, v := range m {
			f(k, v)
		}
	}
}

// shardSeed is random, so that an attacker cannot choose names that all fall into one shard.
var shardSeed = maphash.MakeSeed()

func nameShard(name string) uint8  { return uint8(maphash.String(shardSeed, name)) }
func bytesShard(name []byte) uint8 { return uint8(maphash.Bytes(shardSeed, name)) }

// partitionShard uses the low bits of the ID, which are evenly distributed because IDs are
// sequential.
func partitionShard(id catalog.PartitionID) uint8 { return uint8(id) }
