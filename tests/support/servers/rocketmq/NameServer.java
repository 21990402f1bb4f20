import java.util.Scanner;
import org.apache.rocketmq.namesrv.NamesrvStartup;
import org.apache.rocketmq.tools.command.MQAdminStartup;

/** Runs a name server, and each line of input as mqadmin's arguments. A JVM per command would take seconds. */
public class NameServer {
    public static void main(String[] arguments) {
        NamesrvStartup.main(arguments);
        System.out.println("\nDONE");
        for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
            MQAdminStartup.main(input.nextLine().split(" +"));
            System.out.println("\nDONE");
        }
    }
}
