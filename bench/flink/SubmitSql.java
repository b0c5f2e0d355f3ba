import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.table.api.TableEnvironment;

/** Arguments: STATEMENT... Gives them to the cluster of this folder's config.yaml, and does not wait for the job. */
public class SubmitSql {
    public static void main(String[] statements) {
        var tables = TableEnvironment.create(GlobalConfiguration.loadConfiguration("."));
        for (var statement : statements) {
            tables.executeSql(statement);
        }
        System.exit(0);
    }
}
