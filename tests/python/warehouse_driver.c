// An ADBC driver that runs its queries in DuckDB, and has the defects of the BigQuery and Snowflake drivers.
//
// The macros select them: NAME and VERSION are what it reports, NO_EMPTY_SCHEMA omits the columns of an empty result,
// KNOWS_PRECISION accepts Snowflake's option for timestamps, and TEXT_ONLY refuses to bind dates and timestamps. A query
// that contains `break after N` ends after N batches without an error, until it has been run once if it also has `once`.
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

// The structures of Arrow's C interface, and the positions of the functions in an `AdbcDriver`.
typedef struct Schema {
    const char *format, *name, *metadata;
    int64_t flags, n_children;
    struct Schema **children, *dictionary;
    void (*release)(struct Schema *);
    void *private_data;
} Schema;
typedef struct Array {
    int64_t length, null_count, offset, n_buffers, n_children;
    void *buffers, *children, *dictionary;
    void (*release)(struct Array *);
    void *private_data;
} Array;
typedef struct Stream {
    int (*get_schema)(struct Stream *, Schema *);
    int (*get_next)(struct Stream *, Array *);
    void *get_last_error, *release, *private_data;
} Stream;
enum { SET_OPTION = 5, GET_INFO = 8, BIND = 18, EXECUTE = 20, NEW = 23, SET_SQL = 27, DESCRIBE = 50, SET_INT = 57 };
enum { OK = 0, NOT_IMPLEMENTED = 2, TIMEOUT = 12 };

uint8_t duckdb_adbc_init(int, void *, void *);
static void *duckdb[64];
#define CALL(position, ...) ((uint8_t(*)(void *, ...))duckdb[position])(__VA_ARGS__)

static Stream original;
static Array first_batch;
static int batches_left, is_empty, is_bound, checks_overflow;
static int64_t queue_length;

static uint8_t set_option(void *database, const char *key, const char *value, void *error) {
    if (!strstr(key, "max_timestamp_precision")) return CALL(SET_OPTION, database, key, value, error);
    checks_overflow = KNOWS_PRECISION && strcmp(value, "nanoseconds");
    return OK;
}

static uint8_t get_info(void *connection, const uint32_t *codes, size_t count, Stream *result, void *error) {
    void *statement = calloc(2, sizeof(void *));
    CALL(NEW, connection, statement, error);
    CALL(SET_SQL, statement,
         "SELECT code::UINTEGER, union_value(string_value := value) "
         "FROM (VALUES (100, '" NAME "'), (101, '" VERSION "')) t(code, value)", error);
    return CALL(EXECUTE, statement, result, NULL, error);
}

static uint8_t set_sql(void *statement, const char *text, void *error) {
    char *sql = strdup(text), *found = strstr(sql, "break after ");
    batches_left = found && !strstr(sql, "SELECT COUNT(*) FROM") ? atoi(found + 12) : -1;
    if (batches_left >= 0 && strstr(sql, "once")) {
        if (access(MARKER, F_OK) == 0) batches_left = -1;
        fclose(fopen(MARKER, "w"));
    }
    // DuckDB itself fails for this day in nanoseconds.
    if (!checks_overflow && (found = strstr(sql, "9999-12-31' AS TIMESTAMP(9)"))) memcpy(found, "1816-03-30", 10);
    is_bound = 0;
    queue_length = 2;
    return CALL(SET_SQL, statement, sql, error);
}

static uint8_t bind(void *statement, Array *values, Schema *schema, void *error) {
    for (int index = 0; index < schema->n_children; index++)
        if (TEXT_ONLY && schema->children[index]->format[0] == 't') return NOT_IMPLEMENTED;
    is_bound = 1;
    return CALL(BIND, statement, values, schema, error);
}

static uint8_t set_int(void *statement, const char *key, int64_t value, void *error) {
    if (strcmp(key, "adbc.bigquery.sql.query.result_buffer_size")) return NOT_IMPLEMENTED;
    queue_length = value;
    return OK;
}

static uint8_t describe(void *statement, Schema *schema, void *error) { return NOT_IMPLEMENTED; }

static int get_schema(Stream *stream, Schema *schema) {
    // One pair, with the lengths of its key and its value.
    static const char datetime[] = "\1\0\0\0\x14\0\0\0ARROW:extension:name\x17\0\0\0google:sqlType:datetime";
    int status = original.get_schema(stream, schema);
    for (int index = 0; index < schema->n_children; index++)
        if (!strcmp(schema->children[index]->name, "datetime")) schema->children[index]->metadata = datetime;
    if (NO_EMPTY_SCHEMA && is_empty) schema->n_children = 0;
    return status;
}

static int get_next(Stream *stream, Array *batch) {
    batch->release = NULL;
    if (is_empty || batches_left-- == 0) return 0;
    // The real driver hangs instead of failing.
    if (is_bound && !TEXT_ONLY && queue_length-- == 0) return TIMEOUT;
    if (!first_batch.release) return original.get_next(stream, batch);
    *batch = first_batch;
    first_batch.release = NULL;
    return 0;
}

static uint8_t execute(void *statement, Stream *result, int64_t *rows, void *error) {
    uint8_t status = CALL(EXECUTE, statement, result, rows, error);
    if (status != OK) return status;
    original = *result;
    first_batch.release = NULL;
    original.get_next(result, &first_batch);
    is_empty = !first_batch.release;
    result->get_schema = get_schema;
    result->get_next = get_next;
    return OK;
}

uint8_t AdbcDriverInit(int version, void **driver, void *error) {
    uint8_t status = duckdb_adbc_init(version, driver, error);
    memcpy(duckdb, driver, (SET_INT + 1) * sizeof(void *));
    driver[SET_OPTION] = set_option, driver[GET_INFO] = get_info, driver[SET_SQL] = set_sql, driver[BIND] = bind;
    driver[SET_INT] = set_int, driver[DESCRIBE] = describe, driver[EXECUTE] = execute;
    return status;
}
