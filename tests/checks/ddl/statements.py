"""Random columns, clauses and values. Whether they make sense is the server's decision."""

from dataclasses import dataclass
from random import Random


@dataclass(frozen=True)
class Family:
    """Columns whose types all fit one type of holdfast, so that each can take the name of another."""

    captured_as: str
    names: list[str]
    """The first is captured."""
    types: list[str]
    values: list[str]


LABELS = ["'a'", "'b'", "'c'", "'A'", "'büro'", "'表'", "'it''s'", "'d '", r"'e\\f'", "'2'"]
WHOLE = ["tinyint", "int", "int", "int unsigned", "bigint", "mediumint zerofill"]
DECIMALS = ["decimal(12,2)", "decimal(12,2)", "decimal(14,4)", "numeric(6,1)", "decimal(4)", "decimal(12,2) unsigned"]
TEXTS = ["varchar(3)", "varchar(20)", "varchar(20)", "char varying(300)", "char(20)", "tinytext", "text"]
TIMES = ["datetime", "datetime", "datetime(3)", "timestamp", "timestamp(3)"]
FAMILIES = [
    Family("int", ["qty", "spare", "period"], WHOLE, ["0", "1", "5", "-3", "200", "70000"]),
    Family("decimal(24,6)", ["amount", "net", "fee"], DECIMALS, ["0", "10", "7.25", "-1.2345", "123456.78"]),
    Family("decimal(24,6)", ["twice", "thrice"], ["decimal(20,4)"], ["1", "2.5"]),
    Family("text", ["note", "memo", "größe"], TEXTS, ["''", "'x'", "'y  '", "'grün'", "'订单'", "repeat('ü', 200)"]),
    Family("text", ["state", "phase"], ["enum"], ["1", "2", "3", "4", "5", "'none'"]),
    Family("text", ["tags", "flags"], ["set"], ["0", "1", "3", "6", "7", "31"]),
    Family("timestamp", ["seen", "sent"], TIMES, ["'2026-03-01 10:00:00.678'", "'2026-07-01'", "'1960-01-01'"]),
    Family("text", ["token", "salt"], ["varbinary(2)", "varbinary(8)", "binary(4)"], ["'a'", "x'00ff102000'"]),
    Family("double", ["ratio", "share"], ["float", "double", "double precision", "real"], ["0.1", "2.5", "-1e10"]),
]
FAMILY_OF = {name: family for family in FAMILIES for name in family.names}
# Rows need them to be counted at all, so they keep their names and values.
FIXED = {
    "id": ["int not null", "bigint not null", "bigint not null auto_increment"],
    "shop": ["int not null", "bigint not null"],
    "at": ["datetime not null", "datetime(6) not null"],
}
CHARSETS = ["utf8mb4", "utf8mb4", "utf8", "latin1", "gbk"]
EXPRESSIONS = ["net * 2", "net * 3", "spare + 1", "amount + qty", "length(memo)", "thrice + 1"]
COMMENTS = ["'x'", "'first, after `id`'", "'订单, (表'", r"'a\'", r"'a\', drop column fee, comment \''", '"b"']
OPTIONS = [
    "force", "engine = innodb", "row_format = dynamic", "algorithm = copy", "algorithm = inplace", "lock = shared",
    "auto_increment = 5 stats_persistent = 0", "order by shop, id", "disable keys",
]  # fmt: skip
PARTITIONING = [
    "partition by range (id) (partition p0 values less than ({middle}), partition p1 values less than maxvalue)",
    "partition by list (id % 3) (partition p0 values in (0, 1), partition p1 values in (2))",
    "partition by list (id % 3) (partition p0 values in (0), partition p1 values in (2))",
    "partition by hash (id) partitions 3",
    "remove partitioning",
]
PARTITION_CLAUSES = [
    "drop partition p0", "truncate partition p1", "coalesce partition 1", "rebuild partition p0, p1",
    "optimize partition p0", "repair partition p1", "remove partitioning",
    "reorganize partition p0 into (partition p0 values in (0))",
    "reorganize partition p0, p1 into (partition p1 values less than maxvalue)",
    "exchange partition p0 with table {other}", "convert partition p0 to table {other}_part",
    "convert table {other} to partition p2 values in (1)",
]  # fmt: skip


class Writer:
    """Writes parts of statements for a table with these columns."""

    def __init__(self, random: Random, columns: dict[str, str], *, is_maria: bool, quote: str = "`") -> None:
        self.random, self.columns, self.is_maria, self.quote = random, columns, is_maria, quote

    def maybe(self, chance: float, text: str) -> str:
        return text if self.random.random() < chance else ""

    def name(self, name: str) -> str:
        return self.random.choice([name, name, name.title(), f"{self.quote}{name}{self.quote}"])

    def present(self) -> str:
        return self.random.choice([name for name in self.columns if name not in FIXED])

    def labels(self, name: str) -> str:
        """Often those that the column has, and one more."""
        known = self.columns.get(name, "").partition("(")[2][:-1].split(",")
        if not known[0].startswith("'") or self.random.random() < 0.3:
            return ",".join(self.random.sample(LABELS, self.random.randint(2, 4)))
        if self.random.random() < 0.2:
            self.random.shuffle(known)
        known.insert(self.random.choice([len(known), self.random.randrange(len(known))]), self.random.choice(LABELS))
        return ",".join(known)

    def definition(self, name: str) -> str:
        """What follows a column's name."""
        if name in FIXED:
            return self.random.choice(FIXED[name])
        family = FAMILY_OF[name]
        text = self.random.choice(family.types)
        if text in ("enum", "set"):
            text += f"({self.labels(name)})"
        elif name in self.columns and self.random.random() < 0.4:
            text = self.columns[name]
        if family.types is TEXTS or family.types[0] in ("enum", "set"):
            charset = self.random.choice(CHARSETS)
            text += self.random.choice(["", "", f" character set {charset}", f" collate {charset}_bin", " binary"])
        # Seldom the captured one: then every statement causes a reading, which hides other faults.
        if self.random.random() < {"twice": 0.1, "thrice": 0.6}.get(name, 0):
            return f"{text} as ({self.random.choice(EXPRESSIONS)}) {self.random.choice(['stored', 'virtual'])}"
        text += self.random.choice(["", "", "", " null", " not null", f" default {self.random.choice(family.values)}"])
        text += self.maybe(0.05, " auto_increment unique") if family.types is WHOLE else ""
        return text + self.maybe(0.03, " unique") + self.maybe(0.1, f" comment {self.random.choice(COMMENTS)}")

    def place(self) -> str:
        return self.random.choice(["", "", " first", f" after {self.name(self.random.choice(list(self.columns)))}"])

    def add(self, name: str) -> str:
        condition = self.maybe(0.15 * self.is_maria, "if not exists ")
        return f"add {self.maybe(0.5, 'column ')}{condition}{self.name(name)} {self.definition(name)}{self.place()}"

    def drop(self, name: str) -> str:
        return f"drop {self.maybe(0.5, 'column ')}{self.maybe(0.15 * self.is_maria, 'if exists ')}{self.name(name)}"

    def modify(self, name: str) -> str:
        condition = self.maybe(0.1 * self.is_maria, "if exists ")
        return f"modify {condition}{self.name(name)} {self.definition(name)}{self.place()}"

    def rename(self, old: str, new: str) -> str:
        if self.random.random() < 0.3:
            return f"rename column {self.name(old)} to {self.name(new)}"
        return f"change {self.name(old)} {self.name(new)} {self.definition(old)}{self.place()}"

    def some_clauses(self) -> list[str]:
        """One clause, or two that belong together."""
        one, any_name = self.present(), self.random.choice(list(FAMILY_OF))
        other = self.random.choice([name for name in FAMILY_OF[one].names if name != one])
        absent = [name for name in FAMILY_OF if name not in self.columns] or [any_name]
        spare = [name for name in self.columns if name in FAMILY_OF and FAMILY_OF[name].names[0] != name] or [one]
        index, charset = f"k{self.random.randrange(3)}", self.random.choice(CHARSETS)
        cascades = "on delete cascade" if self.random.random() < 0.5 else ""
        choices = [
            (8, [self.add(self.random.choice(absent))]),
            (1, [self.add(any_name)]),
            (3, [self.drop(self.random.choice(spare))]),
            (10, [self.modify(one)]),
            (3, [self.modify(self.random.choice(spare))]),
            (2, [self.modify(self.random.choice(list(FIXED)))]),
            (2, [self.rename(one, other)]),
            (2, [self.rename(one, other), self.rename(other, one)]),
            (1, [self.drop(one), self.rename(other, one)]),
            (1, [self.rename(one, other), self.add(one)]),
            (1, [self.drop(one), self.add(one)]),
            (2, [f"add index {index} ({self.name(one)})"]),
            (2, [f"add unique key {index} ({self.name(one)}{self.maybe(0.3, ', id')})"]),
            (1, [f"drop index {index}"]),
            (1, ["drop primary key", f"add primary key (id{self.maybe(0.7, ', ' + self.name(one))})"]),
            (0.5, [f"add check ({self.name(one)} is not null)"]),
            (0.2, [f"add constraint foreign key (qty) references parent (id) {cascades}"]),
            (1, [f"alter {self.name(one)} set default {self.random.choice(FAMILY_OF[one].values)}"]),
            (2, [f"convert to character set {charset}"]),
            (2, [f"default character set {charset}"]),
            (1, [f"comment {self.random.choice(COMMENTS)}"]),
            (4, [self.random.choice(OPTIONS)]),
            (0.5, [f"engine {self.random.choice(['blackhole', 'myisam'])}"]),
            (0.4 * self.is_maria, [f"{self.random.choice(['add', 'drop'])} system versioning"]),
        ]
        return self.random.choices([clauses for _, clauses in choices], [weight for weight, _ in choices])[0]

    def clauses(self) -> str:
        """One to four, some of them in comments."""
        count, clauses = self.random.randint(1, 4), list[str]()
        while len(clauses) < count:
            more = self.some_clauses()
            clauses += more if len(clauses) + len(more) <= 4 else []
        self.random.shuffle(clauses)
        comments = ["/*!50100 {} */", "/*!99999 {} */", "/*M!100100 {} */", "/* {} */", "-- {}\n", "# {}\n"]
        text = clauses[0]
        for clause in clauses[1:]:
            text += (self.maybe(0.1, " " + self.random.choice(comments)) or "{}").format(f", {clause}")
        return text

    def value(self, name: str) -> str:
        return self.maybe(0.2, "null") or self.random.choice(FAMILY_OF[name].values)
