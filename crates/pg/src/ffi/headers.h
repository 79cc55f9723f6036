/* The input for headers.rs. build.rs lists the items to generate. */
#include "postgres.h"

#if PG_VERSION_NUM < 150000 || PG_VERSION_NUM >= 190000
#error "Orochi supports PostgreSQL 15 to 18"
#endif

/* Their headers may be missing. They affect only the ends of Port and pg_locale_struct, which Orochi does not use. */
#undef ENABLE_GSS
#undef USE_ICU
#undef USE_OPENSSL

#include "access/heapam_xlog.h"
#include "access/htup_details.h"
#include "access/nbtree.h"
#include "access/nbtxlog.h"
#include "catalog/pg_aggregate_d.h"
#include "catalog/pg_attrdef_d.h"
#include "catalog/pg_cast.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_language_d.h"
#include "catalog/pg_partitioned_table_d.h"
#include "catalog/pg_policy_d.h"
#include "catalog/pg_rewrite.h"
#include "catalog/pg_sequence.h"
#include "commands/copyfrom_internal.h"
#include "commands/sequence.h"
#include "common/cryptohash.h"
#include "libpq/libpq.h"
#include "replication/message.h"
#include "replication/walsender_private.h"
#include "storage/barrier.h"
#include "storage/buf_internals.h"
#include "utils/memutils.h"
#include "utils/partcache.h"
#include "utils/pg_locale.h"
#include "utils/timeout.h"

/* Expressions that bindgen cannot evaluate as macros. */
static const size_t BTREE_REUSE_PAGE_SIZE = SizeOfBtreeReusePage;
static const size_t MAX_HEAP_TUPLES_PER_PAGE = MaxHeapTuplesPerPage;
static const size_t MAX_HEAP_TUPLE_SIZE = MaxHeapTupleSize;
static const int LARGE_MESSAGE_LIMIT = PQ_LARGE_MESSAGE_LIMIT;
static const unsigned LAST_AUTHENTICATION_METHOD = USER_AUTH_LAST;
#if PG_VERSION_NUM >= 180000
static const size_t COLLATE_IS_C_OFFSET = offsetof(struct pg_locale_struct, collate_is_c);
_Static_assert(BTMaxItemSize == 2704, "see pg/index/btree/sort.rs");
#endif

_Static_assert(offsetof(BufferTag, forkNum) == 12 && offsetof(BufferTag, blockNum) == 16, "see compat::buffer_tag");
#ifdef SYNC_STANDBY_DEFINED
_Static_assert(SYNC_STANDBY_DEFINED == 2, "see replication::commits_wait");
#define sync_standbys_defined sync_standbys_status
#endif
_Static_assert(offsetof(WalSndCtlData, sync_standbys_defined) == offsetof(WalSndCtlData, lsn) + sizeof(WalSndCtl->lsn),
               "see replication::commits_wait");
