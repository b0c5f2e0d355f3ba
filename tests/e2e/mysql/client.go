// Go's driver: prints the tables, and one order. Argument: the driver's options.
package main

import (
	"database/sql"
	"fmt"
	"log"
	"os"
	"time"

	_ "github.com/go-sql-driver/mysql"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	db, err := sql.Open("mysql", os.ExpandEnv("bi:$MYSQL_PWD@tcp(127.0.0.1:$MYSQL_TCP_PORT)/shop?parseTime=true&")+os.Args[1])
	check(err)
	tables, err := db.Query("show tables")
	check(err)
	for tables.Next() {
		var name string
		check(tables.Scan(&name))
		fmt.Println(name)
	}
	var paid time.Time
	var channel, amount string
	since := time.Date(2026, 12, 20, 10, 0, 0, 0, time.UTC)
	query := "select paid_at, channel, amount from orders where merchant_id = ? and paid_at between ? and ? and amount > ? and channel = ? limit ?"
	check(db.QueryRow(query, 42, since, since.Add(time.Hour), 1.5, `it's a \`, 5).Scan(&paid, &channel, &amount))
	fmt.Println(paid.Format(time.RFC3339Nano), channel, amount)
}
