"""A star schema, a film database with correlated columns, and logs, with row security and barrier views."""

from benches.datasets.everyday.data import Table

#: A film's market and fame determine most of its other attributes, also in other tables.
MACROS = [
    "CREATE MACRO market(film) AS skewed(film::bigint, 100, 40)",
    "CREATE MACRO mostly(i, salt, usual, other) AS CASE WHEN uniform(i, salt, 10) < 9 THEN usual ELSE other END",
    "CREATE MACRO famous(i, salt, n) AS floor(fraction(i, salt) ** 1.5 * n)::int",
    "CREATE MACRO local(i, salt, film, n) AS mostly(i, salt, skewed(i, salt + 1, n // 40) * 40 + market(film), uniform(i, salt + 1, n))",
    "CREATE MACRO day_key(day) AS strftime(date '2018-01-01' + day::int, '%Y%m%d')::int",
]
PLACE = """
    id int i::int
    city text 'city ' || uniform(i, 60, 250)
    nation text 'nation ' || uniform(i, 60, 25)
    region text 'region ' || uniform(i, 60, 5)"""
FILM_KEYS = {"credits": "film person", "facts": "film", "taggings": "film tag", "releases": "film studio"}
#: By role. Each is a member of all tenants, so the results are equal and a policy saves no work.
POLICIES = {
    "in_policy": "tenant IN (SELECT tenant FROM memberships WHERE member = current_user)",
    "exists_policy": "EXISTS (SELECT FROM memberships m WHERE m.tenant = {0}.tenant AND m.member = current_user)",
    "function_policy": "is_member(tenant)",
}
PROTECTED = ("sales", "logs")


def tables(sales: int) -> list[Table]:
    """All tables, sized in proportion to the number of sales."""
    buyers, vendors, parts, films, logs = sales // 200, max(sales // 3000, 250), sales // 30, sales // 20, sales // 4
    studios, tags = films // 10, films // 20
    return [
        Table("days", 2556, """
            id int day_key(i)
            year int (day_key(i) // 10000)::int
            month int (day_key(i) // 100)::int
            week int week(date '2018-01-01' + i::int)::int"""),
        Table("buyers", buyers, PLACE),
        Table("vendors", vendors, PLACE),
        Table("parts", parts, """
            id int i::int
            maker text 'maker ' || uniform(i, 61, 5)
            category text 'category ' || uniform(i, 61, 25)
            brand text 'brand ' || 1000 + uniform(i, 61, 1000)"""),
        Table("sales", sales, f"""
            id bigint i
            tenant int uniform(i // 4, 62, 100)
            day int day_key(i * 2400 // {sales})
            buyer int uniform(i // 4, 63, {buyers})
            vendor int uniform(i, 64, {vendors})
            part int uniform(i, 65, {parts})
            quantity int 1 + uniform(i, 66, 50)
            discount int uniform(i, 67, 11)
            price int quantity * (900 + part % 1100)
            revenue int price * (100 - discount) // 100
            cost int 500 + part % 700
            tax numeric(8,2) (price / 1200)::decimal(8,2)"""),
        Table("roles", 12, "id int i::int \n name text 'role ' || i"),
        Table("topics", 100, "id int i::int \n name text 'topic ' || i"),
        Table("films", films, f"""
            id int i::int
            title text word(i, 70) || ' of ' || word(i, 71) || ' ' || i
            country text 'country ' || market(i)
            language text 'language ' || mostly(i, 72, market(i), uniform(i, 73, 40))
            year int 2025 - (i * 60 // {films})::int - skewed(i, 74, 10)"""),
        Table("people", films, """
            id int i::int
            name text word(i, 75) || ' ' || substr(md5(i::text), 1, 8)
            country text 'country ' || i % 40
            born_in text 'town ' || i % 80
            gender text pick(i, 76, 'm f')"""),
        Table("studios", studios, """
            id int i::int
            name text word(i, 77) || ' Pictures ' || i
            country text 'country ' || i % 40
            currency text 'currency ' || i % 40"""),
        Table("tags", tags, "id int i::int \n name text 'tag ' || i"),
        Table("credits", films * 10, f"""
            film int famous(i, 78, {films})
            person int local(i, 79, film, {films})
            role int skewed(i, 81, 12)
            note text CASE WHEN role < 3 THEN pick(i, 82, '(voice) (uncredited) (archive)') WHEN role = 8 THEN '(producer)' END"""),
        Table("facts", films * 5, f"""
            film int famous(i, 83, {films})
            topic int mostly(i, 84, uniform(i, 85, 4), uniform(i, 85, 100))
            value text CASE topic WHEN 0 THEN 'country ' || market(film) WHEN 1 THEN word(film::bigint, 86) \
                WHEN 2 THEN (9 - film * 9 // {films})::text ELSE 'remark ' || uniform(i, 87, 50000) END"""),
        Table("taggings", films * 3, f"film int famous(i, 88, {films}) \n tag int floor(fraction(i, 89) ** 4 * {tags})::int"),
        Table("releases", films * 2, f"""
            film int famous(i, 90, {films})
            studio int local(i, 91, film, {studios})
            note text '(' || pick(i, 93, 'theatrical TV video') || ') (country ' || market(film) || ')'"""),
        Table("logs", logs, f"""
            ts timestamptz moment((i + fraction(i, 94) / 2) / {logs}, 30)
            tenant int skewed(i, 95, 100)
            service text word(i, 96)
            level text CASE WHEN uniform(i, 97, 50) = 0 THEN 'error' ELSE pick(i, 98, 'info debug warning') END
            latency float8 round(exp(8 * fraction(i, 99)), 2)
            trace text md5((i // 5)::text)
            message text CASE level WHEN 'error' THEN 'upstream ' || word(i, 101) || ' failed:  ' || pick(i, 102, 'read connect write') || ' ' \
                || pick(i, 103, 'timeout Refused reset') || ' after ' || skewed(i, 104, 9000) || ' ms' \
                ELSE pick(i, 105, 'GET POST PUT') || ' /api/' || word(i, 106) || '/' || skewed(i, 107, 99999) || ' status=' || pick(i, 108, '200 201 304 404') \
                || ' user=u' || skewed(i, 109, 20000) || ' from 10.' || uniform(i, 110, 4) || '.' || uniform(i, 111, 256) || '.7' END"""),
    ]


def indexes() -> list[str]:
    """Those that an application would have."""
    keyed = ("days", "buyers", "vendors", "parts", "roles", "topics", "films", "people", "studios", "tags")
    return [*(f"ALTER TABLE {table} ADD PRIMARY KEY (id)" for table in keyed),
            *(f"CREATE INDEX ON {table} ({column})" for table, columns in FILM_KEYS.items() for column in columns.split())]


def security() -> list[str]:
    """A role for each policy, and a schema of barrier views."""
    statements = [
        "CREATE TABLE memberships (member name, tenant int, PRIMARY KEY (member, tenant))",
        """CREATE FUNCTION is_member(int) RETURNS boolean STABLE PARALLEL SAFE SECURITY DEFINER
               RETURN EXISTS (SELECT FROM memberships WHERE tenant = $1 AND member = current_setting('role'))""",
        "CREATE SCHEMA barriers"]
    for role in *POLICIES, "barrier_view":
        statements += [f'CREATE ROLE "{role}" IN ROLE pg_read_all_data', f"INSERT INTO memberships SELECT '{role}', generate_series(0, 99)"]
    for table in PROTECTED:
        statements += [f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY",
                       f"CREATE VIEW barriers.{table} WITH (security_barrier) AS SELECT * FROM {table} WHERE {POLICIES['in_policy']}",
                       *(f'CREATE POLICY "{role}" ON {table} TO "{role}" USING ({condition.format(table)})' for role, condition in POLICIES.items())]
    return [*statements, "ANALYZE memberships"]
