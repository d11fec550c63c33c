// After two seconds, the member or one of its threads ends in the way that its argument names.
public class Member {
    static void check() {
        throw new IllegalStateException("invariant broken: term 7 follows 9");
    }

    public static void main(String[] arguments) throws Exception {
        System.out.println("ready");
        Thread.sleep(2000);
        if (arguments[0].equals("exits")) {
            System.err.println("lost the quorum");
            System.exit(1);
        } else if (arguments[0].equals("thread")) {
            new Thread(Member::check).start();
            Thread.sleep(100000);
        }
        check();
    }
}
